package client

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A handler that reads a key with Client.Get and then writes it would overwrite concurrent updates.
// Its context therefore leads to its readSet, so that such a key can be guarded too.

// readSetKey is the context key of a handler's readSet.
type readSetKey struct{}

// directCalls is what a handler has done through a client, instead of through its Work.
type directCalls struct {
	reads map[string]keyRead // the latest read of each key, because a handler may poll one
	wrote bool
	// finished bounds the memory for a handler whose context outlives it.
	finished bool
}

// noteRead records a read if ctx belongs to a handler of the same cluster.
func (c *Client) noteRead(ctx context.Context, r keyRead) {
	s, ok := ctx.Value(readSetKey{}).(*readSet)
	if !ok || !c.mayShareClusterWith(s.client) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.direct.finished {
		return
	}
	if s.direct.reads == nil {
		s.direct.reads = map[string]keyRead{}
	}
	s.direct.reads[r.key] = r
}

// mayShareClusterWith is also true if the other client has not connected yet. If that is wrong, the
// handler loses one race, after which the cluster is known.
func (c *Client) mayShareClusterWith(other *Client) bool {
	if c == other {
		return true
	}
	otherID := other.driver.ClusterID()
	return len(otherID) == 0 || bytes.Equal(c.driver.ClusterID(), otherID)
}

// noteWrite records that a write is being sent, if ctx belongs to a handler.
func noteWrite(ctx context.Context) {
	s, ok := ctx.Value(readSetKey{}).(*readSet)
	if !ok {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.direct.wrote = true
}

// settleReads guards the keys that a finished handler has read with Client.Get and writes in its
// transaction. It returns those keys instead if a rerun could do more harm than a lost update:
//
//   - A consumer with a lease of its own does slow or external work.
//   - A handler that has written through a client would repeat that write, and may have changed the
//     key itself, so that every run would lose the race.
func (w *Work) settleReads(m mode) (unguarded []keyRead) {
	s := w.reads
	s.mu.Lock()
	defer s.mu.Unlock()
	direct := s.direct
	s.direct = directCalls{finished: true}
	written := w.writtenAmong(direct.reads)
	if m.showsLease() || direct.wrote {
		return written
	}
	for _, r := range written {
		s.guardLocked(r)
	}
	return nil
}

// writtenAmong returns the reads of the keys that the handler's transaction may put or delete.
func (w *Work) writtenAmong(reads map[string]keyRead) (written []keyRead) {
	if len(reads) == 0 {
		return nil
	}
	txn, err := w.Txn.message("handle")
	if err != nil {
		return nil // The commit reports this error.
	}
	for _, op := range slices.Concat(txn.GetThenOps(), txn.GetElseOps()) {
		if r, ok := reads[string(keyReplacedBy(op))]; ok {
			written = append(written, r)
		}
	}
	return written
}

// keyReplacedBy returns the key that an operation puts or deletes, or nil. An increment or an append
// cannot lose an update, so a guard would only repeat the handlers of a busy key.
func keyReplacedBy(op *kvoncev1.Op) []byte {
	if deletion := op.GetDelete(); deletion != nil {
		return deletion.GetKey()
	}
	return cmp.Or(op.GetPut(), op.GetPutKeepTtl(), op.GetPutEphemeral()).GetKey()
}

// mayLoseUpdate reports whether the handler puts an unguarded key, without any comparison or lock
// that could detect a concurrent change.
func (w *Work) mayLoseUpdate(unguarded []keyRead) bool {
	if len(unguarded) == 0 {
		return false
	}
	guarded, _ := w.reads.snapshot()
	txn, _ := w.Txn.message("handle") // It is valid, because it writes a key.
	if len(guarded) > 0 || len(txn.GetCompares()) > 0 {
		return false
	}
	checksLock := func(op *kvoncev1.Op) bool { return op.GetCheckLock() != nil }
	putsUnguarded := func(op *kvoncev1.Op) bool {
		key := string(cmp.Or(op.GetPut(), op.GetPutKeepTtl()).GetKey())
		return slices.ContainsFunc(unguarded, func(r keyRead) bool { return r.key == key })
	}
	return slices.ContainsFunc(txn.GetThenOps(), putsUnguarded) && !slices.ContainsFunc(txn.GetThenOps(), checksLock)
}
