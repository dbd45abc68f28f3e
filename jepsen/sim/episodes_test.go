package sim

import (
	"context"
	"fmt"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

const (
	// These limit the time without an acknowledged write. Followers notice a crash at once, but
	// silence only after a timeout, and their votes may then split.
	steadyGap, crashGap, silenceGap = time.Second, 3 * time.Second, 6 * time.Second

	// A bulk sender offers 10,000 messages per second. A slow follower applies a quarter of that,
	// which is above the rate that the leader always permits.
	bulkMessages, bulkPause, slowMessage = 500, 50 * time.Millisecond, 400 * time.Microsecond
)

// episode starts from a healthy cluster, and always leaves a quorum that clients can reach. Writes
// must therefore continue, and a live holder must keep its lock.
type episode struct {
	name string
	gap  time.Duration
	run  func(*round)
}

var episodes = []episode{
	{"failover", crashGap, (*round).failOver},
	{"silent-leader", silenceGap, func(r *round) { r.isolate(r.leader()); time.Sleep(silenceGap + time.Second) }},
	{"uneven-failover", crashGap, (*round).failOverToSlowFollowers},
	{"slow-forwarder", steadyGap, (*round).holdThroughSlowFollower},
	{"full-leader", silenceGap, (*round).fillLeader},
	{"replacement", silenceGap, (*round).replaceMember},
	{"rolling-restart", crashGap, (*round).restartInTurn},
}

func (r *round) play(e episode) {
	// A holder renews and verifies its lock only after a part of the TTL, so it needs a margin.
	r.whileHolding(e.name, 2*e.gap, r.as(writerUser), func() {
		window := check.Window{Name: e.name, From: r.recorder.Now(), Gap: e.gap}
		r.recorder.Event(history.Event{Type: history.FaultInjected, Fault: e.name, Quorum: true})
		r.recorder.Event(history.Event{Type: history.FaultConfirmed, Fault: e.name})
		e.run(r)
		window.To = r.recorder.Now()
		r.basis.Windows = append(r.basis.Windows, window)
		ops, _ := r.recorder.History()
		r.t.Logf("%s: %s", e.name, check.Liveness(ops, []check.Window{window}).Text)
	})
	r.repair()
	r.recorder.Event(history.Event{Type: history.FaultHealed, Fault: e.name})
}

// whileHolding requires that a new client keeps a lock during f, and can then write through it.
func (r *round) whileHolding(name string, ttl time.Duration, options []client.Option, f func()) {
	ctx, cancel := context.WithTimeout(r.t.Context(), 2*patience)
	defer cancel()
	c := r.client(options...)
	defer func() { _ = c.Close(ctx) }() // Closing releases the lock.
	lock, err := c.Lock(ctx, "held/"+name, client.LockTTL(ttl))
	require.NoError(r.t, err)
	f()
	if err = context.Cause(lock.Context()); err == nil {
		_, err = lock.Txn().Then(client.OpPut("guarded", nil)).Commit(ctx)
	}
	if err != nil {
		r.violation("%s: a live holder could not use its lock: %v", name, err)
	}
}

func (r *round) failOver() {
	r.kill(r.leader())
	time.Sleep(crashGap + time.Second)
}

// failOverToSlowFollowers needs back-pressure, because a new leader must first apply its backlog.
func (r *round) failOverToSlowFollowers() {
	for _, m := range r.followers() {
		m.slow(slowMessage)
	}
	r.sendBulk(4 * time.Second)
	r.failOver()
}

// sendBulk repeats one batch, which slows a follower as new messages would but costs less CPU time.
func (r *round) sendBulk(d time.Duration) {
	ctx, cancel := context.WithTimeout(r.t.Context(), patience)
	defer cancel()
	c := r.client(r.as(writerUser)...)
	items := make([]client.BatchItem, bulkMessages)
	for i := range items {
		items[i] = client.BatchItem{Message: client.Message{Key: fmt.Sprint(i)}, Txn: c.Txn()}
	}
	for began := time.Now(); time.Since(began) < d; workload.Sleep(ctx, bulkPause) {
		for _, result := range c.Consumer("bulk").ProcessBatch(ctx, items) {
			require.NoError(r.t, result.Err)
		}
	}
}

// holdThroughSlowFollower lets the only node that a holder can reach fall behind by more than the TTL.
func (r *round) holdThroughSlowFollower() {
	const ttl = 2 * time.Second
	m := r.anotherThan(r.leader())
	r.whileHolding("through-a-slow-follower", ttl, r.as(writerUser, r.through(m.address)...), func() {
		m.slow(100 * time.Millisecond)
		time.Sleep(2 * ttl)
	})
}

func (r *round) fillLeader() {
	m := r.leader()
	m.full.Store(true)
	r.await("the leader with a full disk to resign", func() bool { return r.leader() != m })
	time.Sleep(time.Second)
}

func (r *round) restartInTurn() {
	for _, m := range r.members() {
		r.terminate(m)
		r.startStopped()
		r.awaitReady()
		time.Sleep(time.Second)
	}
}
