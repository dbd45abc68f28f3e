package raftguard

import (
	"context"
	"sync"
)

// notifyBuffer is the number of leadership changes that the channel can buffer.
const notifyBuffer = 16

// Notify continuously drains Raft's leadership channel, because Raft blocks when the channel is not
// read.
type Notify struct{ ch chan bool }

// NewNotify returns a Notify for use with a single raft.Config.
func NewNotify() *Notify { return &Notify{make(chan bool, notifyBuffer)} }

// Chan returns the channel to assign to raft.Config.NotifyCh.
func (n *Notify) Chan() chan bool { return n.ch }

// Run reports leadership changes to the given callback, one call at a time, until ctx is done.
// Changes that arrive during a call are coalesced. If the node loses and regains leadership, Run
// reports a loss followed by a gain. If the node gains leadership and loses it again, Run reports
// nothing.
//
// Run returns after the last call has returned. The channel is then no longer drained and buffers
// only a few more changes, so Raft should be shut down too.
func (n *Notify) Run(ctx context.Context, changed func(leader bool)) {
	latest := &latestChange{wake: make(chan struct{}, 1)}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { latest.deliver(ctx, changed) })
	for {
		select {
		case leader := <-n.ch:
			latest.put(leader)
		case <-ctx.Done():
			return
		}
	}
}

// latestChange coalesces leadership changes while the callback is busy.
type latestChange struct {
	mu      sync.Mutex
	leader  bool // the state after the latest change
	lost    bool // leadership was lost since the last call
	pending bool // a change arrived since the last call
	wake    chan struct{}
}

func (l *latestChange) put(leader bool) {
	l.mu.Lock()
	l.pending = true
	l.leader = leader
	if !leader {
		l.lost = true
	}
	l.mu.Unlock()
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

func (l *latestChange) take() (leader, lost, pending bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	lost = l.lost
	pending = l.pending
	l.lost = false
	l.pending = false
	return l.leader, lost, pending
}

func (l *latestChange) deliver(ctx context.Context, changed func(bool)) {
	leading := false // the state that the callback was last told
	for {
		select {
		case <-l.wake:
		case <-ctx.Done():
			return
		}
		leader, lost, pending := l.take()
		if !pending {
			continue
		}
		// A gain that follows a gain also implies a loss in between.
		if leading && (lost || leader) {
			changed(false)
			leading = false
		}
		if leader {
			changed(true)
			leading = true
		}
	}
}
