package engine

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// WatchSpec describes a watch of the keys in [Start, End).
type WatchSpec struct {
	// Op names the watch in errors.
	Op         string
	Start, End string
	KeysOnly   bool
	Heartbeat  time.Duration
	// Mode and Revision specify where the watch starts. Cluster is the ID of the cluster that
	// Revision belongs to, or "" for the driver's cluster.
	Mode     kvoncev1.WatchRequest_Mode
	Revision uint64
	Cluster  string
	// Resets makes the watch list its keys again if changes are missing, instead of failing.
	Resets bool
	// Relists lets a list-only watch start again after it has yielded part of its listing.
	Relists bool
	// Progress makes the watch also yield batches without events.
	Progress bool
	// ForHolder reports that the watch only hastens what the reads of a lock holder would show.
	ForHolder bool
}

// event is a change to one key. Its Type has the protocol's numeric value.
type event struct {
	Type uint8
	KeyValue
}

// EventBatch has the fields of client.WatchBatch, and the ID of the node that sent it.
type EventBatch struct {
	Events               []event
	Revision             uint64
	ClusterID, Node      string
	Reset, Listing, More bool
}

// Watch passes batches to yield until it returns false, a list-only watch is complete, or the watch
// fails. It resumes on another node without losing or repeating an event.
func (d *Driver) Watch(ctx context.Context, spec WatchSpec, yield func(EventBatch) bool) error {
	w := &watcher{driver: d, WatchSpec: spec, cluster: spec.Cluster, mode: spec.Mode, revision: spec.Revision}
	if err := checkSize(spec.Op, w.request()); err != nil {
		return err
	}
	return w.run(ctx, yield)
}

// watchCandidates returns the addresses that a watch tries, in order, optionally starting with the
// session's.
func (d *Driver) watchCandidates(sessionFirst bool) []string {
	connected, _ := d.Connection()
	d.mu.Lock()
	defer d.mu.Unlock()
	addrs := d.engine.endpoints.watchRound(connected, time.Now())
	if sessionFirst && connected != "" {
		return distinct([]string{connected}, addrs)
	}
	return addrs
}

// redirectWatch records the leader that a node reported, and returns the leader's address if the
// watch should try it. The session gets no hint, which would be out of date when it next reconnects.
func (d *Driver) redirectWatch(addr string, w *kvoncev1.Welcome) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	endpoints := d.engine.endpoints
	leader := w.GetLeader().GetClientAddress()
	if w.GetLeader().GetNodeId() == w.GetNodeId() {
		leader = addr
	}
	if leader == "" {
		return ""
	}
	accepted := endpoints.learn(leader, w.GetIncarnation())
	if !accepted || endpoints.neverWorked(leader) {
		return ""
	}
	endpoints.watchHint = leader
	if leader == addr || endpoints.watchPenalty(leader, time.Now()) > 0 {
		return ""
	}
	return leader
}

// markWatchFailed records that the node at addr could not serve a watch.
func (d *Driver) markWatchFailed(addr string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.engine.endpoints.update(addr, func(r *addressRecord) { r.watchFailed = time.Now() })
}

// recheckCluster makes a driver without a session check which cluster its endpoints belong to.
func (d *Driver) recheckCluster() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.engine.clusterID != nil && d.session == nil {
		d.engine.verifyCluster = true
		d.wakeLocked()
	}
}
