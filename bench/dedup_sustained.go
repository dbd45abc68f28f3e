package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/bench/internal/harness"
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

// count returns how often each replica has completed the work since an earlier count.
func (u upkeep) count(s *servers, earlier [nodes]int) (counts [nodes]int, err error) {
	if u.completed == nil {
		return counts, nil
	}
	for i, path := range s.logs {
		log, err := os.ReadFile(path)
		if err != nil {
			return counts, err
		}
		counts[i] = len(u.completed.FindAllIndex(log, -1)) - earlier[i]
	}
	return counts, nil
}

func (u upkeep) missing(counts [nodes]int) bool {
	return u.completed != nil && slices.Contains(counts[:], 0)
}

func (u upkeep) describe(counts [nodes]int) string {
	switch {
	case u.completed == nil:
		return "not counted"
	case counts == [nodes]int{}:
		return u.name + ": NONE; raise -sustained"
	case u.missing(counts):
		return fmt.Sprintf("%s: %v, NOT ON EVERY REPLICA; raise -sustained", u.name, counts)
	}
	return fmt.Sprintf("%s: %v", u.name, counts)
}

// compareSustained runs one long load on each system, with no upkeep deferred.
func (d dedupRun) compareSustained(ctx context.Context) error {
	d.deployment.sustained = d.sustained
	fmt.Printf("\nSustained, 256 in flight; PostgreSQL runs with %s (default: 300s):\n\n", checkpointSettings(d.sustained))
	fmt.Println("| System | Messages/s | p99 latency (ms) | Slowest (ms) | Duration (s) | Stored messages " +
		"| Peak memory of all three replicas (MiB) | Completed, by replica |\n|---|---|---|---|---|---|---|---|")
	return measureEach(ctx, d.systems, func(system deduplicator) error {
		logf("sustained: %s", system.name)
		return d.onNewServers(ctx, system, func(m *messages, s *servers) error { return d.sustain(ctx, system, m, s) })
	})
}

func (d dedupRun) sustain(ctx context.Context, system deduplicator, m *messages, s *servers) error {
	// The warm-up also keeps the upkeep of a replica's first synchronization out of the counts.
	if _, err := m.run(ctx, load{inFlight: 256, duration: time.Second}); err != nil {
		return err
	}
	var done outcome
	stop := make(chan struct{})
	group, running := errgroup.WithContext(ctx)
	group.Go(func() (err error) {
		done, err = m.run(running, load{inFlight: 256, duration: 2 * d.sustained, stop: stop})
		return err
	})
	peak, counts, err := d.observe(running, system.upkeep, m, s)
	close(stop)
	if err := cmp.Or(group.Wait(), err); err != nil {
		return err
	}
	if err := m.redeliverOld(ctx, lateRedeliveries); err != nil {
		return err
	}
	fmt.Printf("| %s | %.0f | %.0f | %.0f | %.0f | %d | %.0f | %s |\n", system.name, done.Rate(),
		milliseconds(done.percentile(0.99)), milliseconds(done.percentile(1)), done.Elapsed.Seconds(), m.sent.Load(),
		peak/mebibyte, system.upkeep.describe(counts))
	return nil
}

// observe samples memory and upkeep until the load has lasted long enough.
func (d dedupRun) observe(ctx context.Context, u upkeep, m *messages, s *servers) (peak float64, counts [nodes]int, err error) {
	began := time.Now()
	earlier, err := u.count(s, counts)
	for err == nil && (time.Since(began) < d.sustained || (u.missing(counts) && time.Since(began) < 2*d.sustained)) {
		if err := harness.Sleep(ctx, min(sampleEvery, d.sustained)); err != nil {
			return peak, counts, err
		}
		memory := proportionalMemory(s.pids)
		peak = max(peak, memory)
		counts, err = u.count(s, earlier)
		logf("  %.0f s: %d stored, %.0f MiB, upkeep %v", time.Since(began).Seconds(), m.sent.Load(), memory/mebibyte, counts)
	}
	return peak, counts, err
}
