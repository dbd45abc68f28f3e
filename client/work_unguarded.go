package client

import (
	"cmp"
	"context"
	"slices"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// readSetKey is the context key of a handler's readSet.
type readSetKey struct{}

// maxNotedReads bounds the memory for a handler whose context outlives it.
const maxNotedReads = 128

// noteRead records that a key was read, if ctx belongs to a handler.
func noteRead(ctx context.Context, key string) {
	s, ok := ctx.Value(readSetKey{}).(*readSet)
	if !ok {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.noted) < maxNotedReads {
		s.noted = append(s.noted, key)
	}
}

// mayLoseUpdate reports whether the handler puts a key that it has read, without any comparison or
// lock that could detect a concurrent change.
func (w *Work) mayLoseUpdate() bool {
	s := w.reads
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.noted) == 0 || len(s.unchanged) > 0 {
		return false
	}
	txn, err := w.Txn.message("handle")
	checksLock := func(o *kvoncev1.Op) bool { return o.GetCheckLock() != nil }
	if err != nil || len(txn.GetCompares()) > 0 || slices.ContainsFunc(txn.GetThenOps(), checksLock) {
		return false
	}
	return slices.ContainsFunc(txn.GetThenOps(), func(o *kvoncev1.Op) bool {
		return slices.Contains(s.noted, string(cmp.Or(o.GetPut(), o.GetPutKeepTtl()).GetKey()))
	})
}
