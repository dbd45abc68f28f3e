package dedup

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"math"
	"os"
	"regexp"
	"slices"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/command"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/table"
)

// sampleEvery is long, because a sample of memory walks the page tables of every server process.
const sampleEvery = 5 * time.Second

// upkeep is a system's periodic background work, which short loads miss. The zero value is none.
type upkeep struct {
	name      string
	completed *regexp.Regexp // matches a server's log
}

var (
	seals       = upkeep{"seals", regexp.MustCompile(`archive generation sealed`)}
	checkpoints = upkeep{"checkpoints", regexp.MustCompile(`(checkpoint|restartpoint) complete`)}
	rewrites    = upkeep{"log rewrites", regexp.MustCompile(`Background AOF rewrite finished successfully`)}
)

// completions holds how often each replica has completed its upkeep.
type completions [cluster.Replicas]int

// count returns how often each replica has completed the work since an earlier count.
func (u upkeep) count(s *servers, earlier completions) (counts completions, err error) {
	if u.completed == nil {
		return counts, nil
	}
	for i, path := range s.logs {
		text, err := os.ReadFile(path)
		if err != nil {
			return counts, err
		}
		counts[i] = len(u.completed.FindAllIndex(text, -1)) - earlier[i]
	}
	return counts, nil
}

func (u upkeep) missing(counts completions) bool {
	return u.completed != nil && slices.Contains(counts[:], 0)
}

func (u upkeep) describe(counts completions) string {
	switch {
	case u.completed == nil:
		return "not counted"
	case counts == completions{}:
		return u.name + ": NONE; raise -sustained"
	case u.missing(counts):
		return fmt.Sprintf("%s: %v, NOT ON EVERY REPLICA; raise -sustained", u.name, counts)
	}
	return fmt.Sprintf("%s: %v", u.name, counts)
}

// compareSustained runs one long load on each system, with no upkeep deferred.
func (b *benchmark) compareSustained(ctx context.Context) error {
	t := table.New("System", "Messages/s", tailTitle, "Slowest (ms)", "Duration (s)", "Stored messages",
		"Peak memory of all three replicas (MiB)", "Completed, by replica")
	err := command.MeasureEach(ctx, b.systems, func(system deduplicator) error {
		log.Printf("sustained: %s", system.name)
		return b.onNewServers(ctx, deployment{sustained: b.sustained}, system, func(m *messages, s *servers) error {
			return b.sustain(ctx, system, m, s, t)
		})
	})
	t.Print(fmt.Sprintf("Sustained, 256 in flight; PostgreSQL runs with %s (default: 300s):",
		checkpointSettings(b.sustained)))
	return err
}

func (b *benchmark) sustain(ctx context.Context, system deduplicator, m *messages, s *servers, t *table.Table) error {
	// The warm-up also keeps the upkeep of a replica's first synchronization out of the counts.
	if _, err := m.run(ctx, harness.Load{InFlight: 256, Duration: time.Second}); err != nil {
		return err
	}
	var done harness.Outcome
	stop := make(chan struct{})
	group, running := errgroup.WithContext(ctx)
	group.Go(func() (err error) {
		done, err = m.run(running, harness.Load{InFlight: 256, Duration: 2 * b.sustained, Stop: stop})
		return err
	})
	peak, counts, err := b.observe(running, system.upkeep, m, s)
	close(stop)
	if err := cmp.Or(group.Wait(), err); err != nil {
		return err
	}
	if err := m.redeliverOld(ctx, lateRedeliveries); err != nil {
		return err
	}
	tail := harness.Milliseconds(done.Latencies.Percentile(0.99))
	slowest := harness.Milliseconds(done.Latencies.Percentile(1))
	t.Add(system.name, table.Number(done.Rate()), table.Number(tail), table.Number(slowest),
		table.Number(done.Elapsed.Seconds()), fmt.Sprint(m.sent.Load()), table.Number(peak/cluster.Mebibyte),
		system.upkeep.describe(counts))
	return nil
}

// observe samples memory and upkeep until the load has lasted long enough.
func (b *benchmark) observe(
	ctx context.Context, u upkeep, m *messages, s *servers,
) (peak float64, counts completions, err error) {
	began := time.Now()
	earlier, err := u.count(s, counts)
	for err == nil && (time.Since(began) < b.sustained || (u.missing(counts) && time.Since(began) < 2*b.sustained)) {
		if err := harness.Sleep(ctx, min(sampleEvery, b.sustained)); err != nil {
			return peak, counts, err
		}
		memory := proportionalMemory(s.pids)
		peak = max(peak, memory)
		counts, err = u.count(s, earlier)
		log.Printf("  %.0f s: %d stored, %.0f MiB, upkeep %v",
			time.Since(began).Seconds(), m.sent.Load(), memory/cluster.Mebibyte, counts)
	}
	return peak, counts, err
}

// proportionalMemory returns the proportional set size of some processes and their children in
// bytes, or NaN. Unlike a sum of resident sets, it counts shared memory once.
func proportionalMemory(pids []int) (total float64) {
	all, err := procfs.AllProcs()
	if err != nil {
		return math.NaN()
	}
	for _, p := range all {
		isMain := slices.Contains(pids, p.PID)
		if stat, err := p.Stat(); !isMain && (err != nil || !slices.Contains(pids, stat.PPID)) {
			continue
		}
		memory, err := p.ProcSMapsRollup()
		if err != nil && isMain { // a child may exit at any time
			return math.NaN()
		}
		total += float64(memory.Pss)
	}
	return total
}
