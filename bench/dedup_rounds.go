package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

// dedupRows holds the measurements of the dedup command. Each prints its own table.
var dedupRows = map[string]func(dedupRun, context.Context) error{
	"writes": dedupRun.compareWrites, "messages": dedupRun.compareMessages,
	"delayed": dedupRun.compareDelayed, "sustained": dedupRun.compareSustained,
}

// dedupOptions holds the flags of the dedup command.
type dedupOptions struct {
	rows      []string
	rounds    int
	duration  time.Duration
	batches   time.Duration
	sustained time.Duration
	roundTrip time.Duration
	stored    int64
	systems   []deduplicator
	dirFlag
}

func parseDedup(args []string) (o dedupOptions, err error) {
	fs := flag.NewFlagSet("bench dedup", flag.ExitOnError)
	rows := fs.String("rows", "writes,messages,delayed,sustained", "the measurements")
	fs.DurationVar(&o.roundTrip, "round-trip", time.Millisecond, "delay of a round trip between replicas in the row delayed")
	fs.DurationVar(&o.sustained, "sustained", 2*time.Minute,
		"duration of the row sustained; up to twice that until each replica has sealed, checkpointed or rewritten its log")
	fs.IntVar(&o.rounds, "rounds", 3, "number of rounds")
	fs.DurationVar(&o.duration, "duration", time.Minute, "duration with 256 messages in flight; with one, at most 10s")
	fs.DurationVar(&o.batches, "batches", 20*time.Second, "duration of each load with batches; 0 skips them")
	fs.Int64Var(&o.stored, "stored", 10_000_000, "records that kvonce stores before its last measurement; 0 skips it")
	names := fs.String("peers", "kvonce-leased,etcd,postgres,valkey,valkey-pipelined",
		"the systems to compare kvonce's WithoutLease with; kvonce-leased has the default handler")
	o.defineDir(fs)
	_ = fs.Parse(args) // exits on an error
	o.rows = strings.Split(*rows, ",")
	if err := o.validate(fs.Args()); err != nil {
		return o, err
	}
	o.systems = slices.Clone(deduplicators[:1])
	for name := range strings.FieldsFuncSeq(*names, func(r rune) bool { return r == ',' || r == ' ' }) {
		i := slices.IndexFunc(deduplicators, func(d deduplicator) bool { return d.name == name })
		if i < 1 {
			return o, fmt.Errorf("-peers: unknown system %q; see -help", name)
		}
		o.systems = append(o.systems, deduplicators[i])
	}
	return o, nil
}

func (o dedupOptions) validate(args []string) error {
	for _, name := range o.rows {
		if dedupRows[name] == nil {
			return fmt.Errorf("-rows: unknown row %q; see -help", name)
		}
	}
	switch {
	case o.batches < 0:
		return fmt.Errorf("-batches is %v, but must be at least 0", o.batches)
	case o.stored < 0:
		return fmt.Errorf("-stored is %d, but must be at least 0", o.stored)
	case o.roundTrip < 0:
		return fmt.Errorf("-round-trip is %v, but must be at least 0", o.roundTrip)
	case o.sustained <= 0:
		return fmt.Errorf("-sustained is %v, but must be positive", o.sustained)
	}
	return validateCommon(args, o.rounds, o.duration)
}

// dedupResult holds one system's figures, by round.
type dedupResult struct {
	name               string
	system             deduplicator
	single, busy, tail []float64   // messages/s with 1 and 256 in flight; p99 of the latter in ms
	separate           []float64   // writes/s from separate clients, in the row writes
	batches            []*batching // in the order of batchedInFlight
}

// prepareSystems finds the installed servers before it builds any, so that a missing one is
// reported at once. It returns their paths by the system's name.
func prepareSystems(ctx context.Context, systems []deduplicator, dir string) (map[string]string, error) {
	var installed, built []int
	for i, d := range systems {
		if d.installed {
			installed = append(installed, i)
		} else {
			built = append(built, i)
		}
	}
	paths := map[string]string{}
	for _, i := range slices.Concat(installed, built) {
		server, err := systems[i].prepareIn(ctx, dir)
		if err != nil {
			return nil, err
		}
		paths[systems[i].name] = server
	}
	return paths, nil
}

// prepareIn prepares the system in a new directory below parent, and returns its server's path.
func (d deduplicator) prepareIn(ctx context.Context, parent string) (string, error) {
	logf("preparing %s", d.name)
	dir := filepath.Join(parent, d.name)
	if err := os.Mkdir(dir, 0o700); err != nil {
		return "", err
	}
	server, err := d.prepare(ctx, dir)
	if err != nil && d.installed {
		err = fmt.Errorf("%w; to skip %s, list the other systems in -peers", err, d.name)
	}
	return server, err
}

// dedupRun is one run of the dedup command. Each row has its own copy, which it may change.
type dedupRun struct {
	dedupOptions
	workspace  string
	paths      map[string]string
	deployment deployment
}

func (o dedupOptions) run(ctx context.Context, dir string, port int) error {
	paths, err := prepareSystems(ctx, o.systems, dir)
	if err != nil {
		return err
	}
	run := dedupRun{o, dir, paths, deployment{firstPort: port + 1}}
	return measureEach(ctx, o.rows, func(row string) error {
		if err := dedupRows[row](run, ctx); err != nil {
			return fmt.Errorf("%s: %w", row, err)
		}
		return nil
	})
}

// onNewServers calls f while a system runs on fresh data.
func (d dedupRun) onNewServers(ctx context.Context, system deduplicator, f func(*messages, *servers) error) error {
	s := &servers{dir: filepath.Join(d.workspace, "data")}
	d.deployment.server = d.paths[system.name]
	p, err := system.start(ctx, s, d.deployment)
	if err == nil {
		err = f(&messages{processor: p}, s)
	}
	if err := errors.Join(err, s.stop()); err != nil {
		return fmt.Errorf("%s: %w", system.name, err)
	}
	return nil
}

func (d dedupRun) newResults() (results []*dedupResult) {
	for _, system := range d.systems {
		results = append(results, &dedupResult{name: system.name, system: system})
	}
	return results
}

// roundFunc adds one round of measurements to a system's result.
type roundFunc func(*dedupResult, *messages, *servers) error

// alternate measures every system in every round, one at a time and on fresh data. Every other
// round reverses the order.
func (d dedupRun) alternate(ctx context.Context, results []*dedupResult, measure roundFunc) error {
	order := slices.Clone(results)
	for round := range d.rounds {
		for _, r := range order {
			logf("round %d of %d: %s", round+1, d.rounds, r.name)
			err := d.onNewServers(ctx, r.system, func(m *messages, s *servers) error { return measure(r, m, s) })
			if err != nil {
				return err
			}
		}
		slices.Reverse(order)
	}
	return nil
}

func (d dedupRun) compareMessages(ctx context.Context) error {
	results := d.newResults()
	for _, r := range results {
		if err := d.tune(ctx, r); err != nil {
			return err
		}
	}
	err := d.alternate(ctx, results, func(r *dedupResult, m *messages, _ *servers) error {
		return d.deliver(ctx, r, m, 0)
	})
	if err == nil && d.stored > 0 {
		large := &dedupResult{name: fmt.Sprintf("kvonce with %d records", d.stored)}
		logf("last round: %s", large.name)
		err = d.onNewServers(ctx, d.systems[0], func(m *messages, _ *servers) error { return d.deliver(ctx, large, m, d.stored) })
		results = append(results, large)
	}
	if err != nil {
		return err
	}
	fmt.Print("\nDeduplicated messages:\n\n")
	return writeDedup(os.Stdout, results)
}

// tune chooses the system's batch sizes, on servers that no round uses.
func (d dedupRun) tune(ctx context.Context, r *dedupResult) error {
	if d.batches == 0 {
		return nil
	}
	logf("choosing batch sizes: %s", r.name)
	return d.onNewServers(ctx, r.system, func(m *messages, _ *servers) error {
		_, err := m.run(ctx, load{inFlight: 256, duration: d.batches / 8}) // warms up connections and caches
		if err == nil {
			r.batches, err = m.fastestBatchings(ctx, d.batches)
		}
		return err
	})
}

// deliver measures one round of single messages and batches, after storing the given number.
func (d dedupRun) deliver(ctx context.Context, r *dedupResult, m *messages, stored int64) error {
	if err := m.fill(ctx, stored); err != nil {
		return err
	}
	if err := r.measure(ctx, d.duration, m.run); err != nil {
		return err
	}
	for _, b := range r.batches {
		if err := b.measure(ctx, m, d.batches); err != nil {
			return err
		}
	}
	return m.redeliverOld(ctx, lateRedeliveries)
}

// measure adds one round with 1 and with 256 requests in flight.
func (r *dedupResult) measure(ctx context.Context, d time.Duration, run func(context.Context, load) (outcome, error)) (err error) {
	var done [3]outcome
	warmUp := load{inFlight: 256, duration: min(d/6, time.Second)}
	sequential := load{inFlight: 1, duration: min(d, 10*time.Second)}
	for i, l := range []load{warmUp, sequential, {inFlight: 256, duration: d}} {
		if done[i], err = run(ctx, l); err != nil {
			return err
		}
	}
	single, busy, tail := done[1].Rate(), done[2].Rate(), milliseconds(done[2].percentile(0.99))
	r.single, r.busy, r.tail = append(r.single, single), append(r.busy, busy), append(r.tail, tail)
	logf("  %.0f messages/s with 1 in flight; %.0f with 256, p99 %.1f ms", single, busy, tail)
	return nil
}

// writeDedup prints each median, and the first system's median relative to it.
func writeDedup(w io.Writer, results []*dedupResult) error {
	ours := results[0]
	table := "| System | 1 in flight (messages/s) | kvonce / system | 256 in flight (messages/s) | kvonce / system " +
		"| p99 latency (ms) | kvonce / system, lower is better |\n|---|---|---|---|---|---|---|\n"
	for _, r := range results {
		table += fmt.Sprintf("| %s | %s | %s | %s |\n", r.name,
			compare(ours.single, r.single), compare(ours.busy, r.busy), compare(ours.tail, r.tail))
	}
	_, err := io.WriteString(w, table+batchTable(results))
	return err
}

// compare formats the median of theirs, and the ratio.
func compare(ours, theirs []float64) string {
	return formatNumber(harness.Median(theirs)) + " | " + ratioOf(ours, theirs).String()
}

// ratioOf returns the ratio of the medians, with its range over the rounds.
func ratioOf(ours, theirs []float64) (s spread) {
	if len(ours) == len(theirs) {
		s = spreadOf((&row{values: [2][]float64{ours, theirs}}).ratios())
	}
	s.Median = harness.Median(ours) / harness.Median(theirs)
	return s
}
