//go:build linux

package scenario

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	// healthInterval is the time between two surveys, and also their timeout.
	healthInterval = time.Second
	// recordOverhead is the least that a record counts against inbox_bytes, apart from its results.
	recordOverhead = 256
)

// watchHealth records what a monitoring system would see, until ctx is done.
func (t *tenants) watchHealth(ctx context.Context) {
	for ctx.Err() == nil {
		interval, cancel := context.WithTimeout(ctx, healthInterval)
		nodes := t.Cluster.Nodes()
		health := make([]history.Health, len(nodes))
		var wg sync.WaitGroup
		for i, n := range nodes {
			wg.Go(func() { health[i] = healthOf(interval, n) })
		}
		wg.Wait()
		t.Recorder.Event(history.Event{Type: history.Surveyed, Health: health})
		<-interval.Done()
		cancel()
	}
}

func healthOf(ctx context.Context, n *cluster.Node) history.Health {
	live, liveErr := n.Passes(ctx, "/livez")
	ready, readyErr := n.Passes(ctx, "/readyz")
	s, _ := n.Status(cluster.Authorized(ctx)) // a node that does not respond reports nothing
	h := history.Health{Node: n.ID(), Responds: liveErr == nil && readyErr == nil, Healthy: live && ready,
		Leader: s.GetLeader().GetNodeId()}
	for _, w := range s.GetWarnings() {
		h.Warnings = append(h.Warnings, w.GetName())
	}
	return h
}

// clusterTime returns the cluster time at a node that has applied the given log entry.
func (t *tenants) clusterTime(ctx context.Context, index uint64) (time.Duration, error) {
	for _, s := range t.Cluster.Survey(cluster.Authorized(ctx)) {
		if s.GetAppliedIndex() >= index && !s.GetRestricted() {
			return time.Duration(s.GetClusterTimeMs()) * time.Millisecond, nil
		}
	}
	return 0, errors.New("no node has applied the entry")
}

// awaitFootprints measures the nodes until the checker can decide whether they have returned to the
// capacity formulas.
func (t *tenants) awaitFootprints(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, reclaimTimeout)
	defer cancel()
	// While expiry is behind, the formulas still allow for the results that it is about to drop.
	for ; ctx.Err() == nil && !t.importsExpired(ctx); workload.Sleep(ctx, healthInterval) {
	}
	for ; ctx.Err() == nil; workload.Sleep(ctx, healthInterval) {
		all, err := t.footprints(ctx)
		if err != nil {
			continue
		}
		for id, p := range all {
			t.Recorder.Event(history.Event{Type: history.Measured, Node: id, Footprint: p})
		}
		if _, events := t.Recorder.History(); check.Footprints(events).Result != history.Undecided {
			return
		}
	}
}

// importsExpired reports whether the inbox is too small to hold the results of a large import.
func (t *tenants) importsExpired(ctx context.Context) bool {
	s, err := t.root.Inbox().Stats(ctx)
	return err == nil && s.GetBytes()-s.GetRecords()*recordOverhead < 8<<20
}

func (t *tenants) footprints(ctx context.Context) (map[string]*history.Footprint, error) {
	inbox, err := t.root.Inbox().Stats(ctx)
	if err != nil {
		return nil, err
	}
	all := map[string]*history.Footprint{}
	for _, n := range t.Cluster.Nodes() {
		s, err := n.Status(cluster.Authorized(ctx))
		if err != nil {
			return nil, err
		}
		all[n.ID()] = &history.Footprint{Memory: n.MemoryBytes(), Disk: n.DataBytes(), Archive: n.ArchiveBytes(),
			Resident: int64(s.GetKeySpaceBytes() + s.GetAnswerBytes()), Snapshot: s.GetSnapshotIndex(),
			Records: int64(inbox.GetRecords()), Results: int64(inbox.GetBytes() - inbox.GetRecords()*recordOverhead)}
	}
	return all, nil
}
