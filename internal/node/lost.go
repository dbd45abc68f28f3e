package node

import (
	"context"
	"errors"
	"syscall"
	"time"
)

// leaveTime is how long a process takes to end at most: the kernel closes its connections and its port one after the other.
const leaveTime = 50 * time.Millisecond

// lost is told when the last connection from a node has ended.
func (r *running) lost(id string) {
	if k := r.replica.Load(); k != nil {
		k.Lost(context.Background(), id)
	}
}

// gone tells whether the process of a node is surely gone: it has no connection to this one any more, and its port refuses. A machine that
// vanishes does neither. A node that is still connected answers: a process that has ended may have left something to read.
func (r *running) gone(ctx context.Context, id string) (gone, answers bool) {
	ctx, cancel := context.WithTimeout(ctx, leaveTime)
	defer cancel()
	at := r.peers.places.Of(id) // the first is where it was
	for ; ctx.Err() == nil && len(at) > 0; time.Sleep(time.Millisecond) {
		if r.layer.Connected(id) {
			continue
		}
		_, err := r.layer.Probe(ctx, at[0])
		if gone, answers = errors.Is(err, syscall.ECONNREFUSED), err == nil; gone || answers {
			return gone, answers
		}
	}
	return false, r.layer.Connected(id)
}
