package client

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// readSet holds what a handler has read.
type readSet struct {
	client *Client
	calls  *clusterCalls
	warn   func() // set if concurrent handlers would make each other's messages uncertain

	mu      sync.Mutex
	guarded []keyRead // the keys that must be unchanged when the message completes
	err     error     // the latest error of Work.Get, unless the handler's own deadline caused it
	direct  directCalls
}

// keyRead is one read of a key.
type keyRead struct {
	key         string
	modRevision uint64 // 0 if the key did not exist
	revision    uint64 // the store's revision at the read
}

func readOf(key string, r GetResult) keyRead {
	return keyRead{key: key, modRevision: r.ModRevision, revision: r.Revision}
}

// validSince returns the first revision at which the key is known to have been as it was read. A
// missing key may have been deleted just before the read.
func (r keyRead) validSince() uint64 { return cmp.Or(r.modRevision, r.revision) }

func (s *readSet) guardLocked(r keyRead) {
	isSame := func(known keyRead) bool { return known.key == r.key && known.modRevision == r.modRevision }
	if !slices.ContainsFunc(s.guarded, isSame) {
		s.guarded = append(s.guarded, r)
	}
}

func (s *readSet) snapshot() (guarded []keyRead, failure error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.guarded), s.err
}

// guardsOf returns comparisons that require each key to be as it was read.
func guardsOf(reads []keyRead) []*kvoncev1.Compare {
	guards := make([]*kvoncev1.Compare, len(reads))
	for i, r := range reads {
		guards[i] = ModRevision(r.key).Equals(r.modRevision).pb
	}
	return guards
}

// maybeTorn returns the reads that came before the newest of the values was written. If those keys are
// still unchanged, all the values existed together. A later change to any other key does not matter,
// or a bad message that reads a busy key would never be rejected.
func maybeTorn(reads []keyRead) (earlier []keyRead) {
	var newest uint64
	for _, r := range reads {
		newest = max(newest, r.validSince())
	}
	for _, r := range reads {
		if r.revision < newest {
			earlier = append(earlier, r)
		}
	}
	return earlier
}

// recheckReads turns a handler's failure into a lost race if the handler may have seen a state that
// never existed.
func (t *task) recheckReads(ctx context.Context, w *Work, f *attemptFailure) *attemptFailure {
	mayHaveSent := t.worker.mode.isExternal() && !consume.IsNotSent(f.err)
	if !f.counts() || f.interrupted || mayHaveSent || consume.IsRetryLater(f.err) {
		return f
	}
	guarded, _ := w.reads.snapshot()
	for _, r := range maybeTorn(guarded) {
		changed, err := t.worker.hasChanged(ctx, r)
		if err != nil {
			return &attemptFailure{err: NotSent(err), action: actionFor(err)}
		}
		if changed {
			return &attemptFailure{err: NotSent(errLostRace), action: actionRetry, lostRace: true}
		}
	}
	return f
}

func (w *worker) hasChanged(ctx context.Context, r keyRead) (bool, error) {
	w.calls.begin()
	current, err := w.client.get(ctx, r.key, nil)
	w.calls.end(ctx.Err() == nil)
	if err != nil && !hasCodeOf(err, ErrNotFound) {
		return false, err
	}
	return current.ModRevision != r.modRevision, nil
}
