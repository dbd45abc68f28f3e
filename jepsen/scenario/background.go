//go:build linux

package scenario

import (
	"context"
	"errors"
	"path/filepath"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// shortTTLs is a flag that lowers the minimum client TTL, so that lock holders and the owners of
// ephemeral keys can expire several times in a run.
const shortTTLs = "--setting=client_ttl_min_ms=1000"

// background holds the workloads with their own ledgers, which run alongside a scenario's workloads.
// A nil *background is valid.
type background struct {
	watches *workload.Watches
	locks   *workload.Locks
	batches *workload.Batches // nil unless Scenario.Batches is set
	entries *workload.Entries // nil unless the scenario expects bookings
}

// startBackground starts the background workloads. Even after an error, the caller must close
// the result once the traffic context is done.
func (m *harness) startBackground(traffic context.Context) (*background, error) {
	if m.scenario.NoBackground {
		return nil, nil
	}
	open := func(ctx context.Context, options ...client.Option) (*client.Client, error) {
		return m.open(ctx, -1, options...)
	}
	pinned := map[string][]client.Option{}
	for _, n := range m.cluster.Nodes() {
		pinned[n.ID()] = n.PinnedOptions()
	}
	b := &background{
		watches: &workload.Watches{Recorder: m.recorder, Seed: m.options.Seed, Open: open, Pinned: pinned,
			PaddingBytes: m.scenario.PaddingBytes},
		locks: &workload.Locks{Recorder: m.recorder, Seed: m.options.Seed, Open: open, Dial: m.cluster.DialProxy},
	}
	if m.balancer != nil {
		b.locks.Dial = m.balancer.dial
	}
	if m.scenario.Batches {
		// The pace is slow, because the nodes archive after every few messages.
		b.batches = &workload.Batches{Recorder: m.recorder, Seed: m.options.Seed, Open: open, Pause: 400 * time.Millisecond,
			Journal: filepath.Join(m.cluster.Nodes()[0].Dir(), "batches.journal")}
		b.batches.Start(traffic, workload.PlainSender, workload.JournalSender, workload.HandleSender, workload.LeaseSender)
	}
	if m.scenario.Expect.Bookings > 0 {
		b.entries = &workload.Entries{Recorder: m.recorder, Seed: m.options.Seed, Open: open, Pause: 400 * time.Millisecond,
			Journal: filepath.Join(m.cluster.Nodes()[0].Dir(), "entries.journal")}
		b.entries.Start(traffic)
	}
	return b, errors.Join(b.watches.Start(traffic), b.locks.Start(traffic))
}

// finish runs the final checks of the background workloads.
func (b *background) finish(ctx context.Context, m *harness) error {
	if b == nil {
		return nil
	}
	err := errors.Join(b.watches.Finish(ctx, m.environment.Retired), b.locks.Finish(ctx))
	if b.batches != nil {
		err = errors.Join(err, b.batches.Finish(ctx))
	}
	if b.entries != nil {
		err = errors.Join(err, b.entries.Finish(ctx))
	}
	return err
}

func (b *background) close() {
	if b != nil {
		b.watches.Close()
		b.locks.Close()
		if b.batches != nil {
			b.batches.Close()
		}
		if b.entries != nil {
			b.entries.Close()
		}
	}
}
