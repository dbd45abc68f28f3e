package node

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

const (
	// The files are checked every fileCheckInterval. If they are very many, the node instead rests
	// fileCheckRest times as long as a check took, up to maxFileCheckInterval.
	fileCheckInterval    = 500 * time.Millisecond
	maxFileCheckInterval = 3 * time.Second
	fileCheckRest        = 50
	// fileCheckTimeout is how long a failing node waits for a check before it exits.
	fileCheckTimeout = 2 * time.Second
)

// watchFiles tells the replica whether its files are in place, until ctx is cancelled. A loss must
// be seen twice in a row, because a rename is not atomic on every network or FUSE file system.
func (r *running) watchFiles(ctx context.Context, k *replica.Replica) {
	for suspected := false; ; {
		start := time.Now()
		loss := r.dir.CheckFiles()
		if loss == nil || suspected {
			k.Files().SetLoss(loss)
		}
		suspected = loss != nil
		rest := min(max(fileCheckInterval, fileCheckRest*time.Since(start)), maxFileCheckInterval)
		if !nextTick(ctx, time.After(rest)) {
			return
		}
	}
}

// haltOrExit handles a fatal error. A node that has lost files must not exit, because its memory
// may be the last copy of the data. An exclusion is the exception: other nodes then have better
// data, and this node must stop serving reads and backups.
func (r *running) haltOrExit(err error) {
	replica.LogGoroutinesIfStuck(r.log, err)
	_, excluded := errors.AsType[*replica.Exclusion](err)
	if k := r.replica.Load(); k != nil && !excluded {
		if loss := cmp.Or(k.Files().Loss(), r.lossBehind(err)); loss != nil {
			k.Halt(loss)
			r.log.Error("the node has stopped replicating, but keeps running so that its data can be saved",
				"loss", loss, "error", err)
			return
		}
	}
	r.guardFailed(err)
}

// lossBehind checks the files at once, because a store may fail before watchFiles sees the loss.
func (r *running) lossBehind(err error) error {
	if _, stalled := errors.AsType[*raftguard.DiskStallError](err); stalled {
		return nil
	}
	done := make(chan error, 1)
	go func() { done <- r.dir.CheckFiles() }()
	select {
	case loss := <-done:
		return loss
	case <-time.After(fileCheckTimeout):
		return nil
	}
}

func (n *Node) halted() bool {
	k := n.replica.Load()
	return k != nil && k.Files().Halted()
}
