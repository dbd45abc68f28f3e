package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Work is the input to a [Handler].
type Work struct {
	Message Message
	// Txn is committed after the handler returns a nil error. The handler must not commit it.
	Txn *Txn
	// RecordFailed completes the message even if a comparison fails, instead of retrying the
	// message.
	RecordFailed bool
	// Grant is nil without [WithLease] or [WithExternal]. Handle completes or abandons it.
	Grant *Grant

	reads  *readSet
	result []byte
}

var errLostRace = &Error{Op: "handle", Code: CodeCompareFailed, Outcome: NotApplied,
	Message: "a key changed after the handler read it"}

func newWork(m *Message, reads *readSet) *Work {
	w := &Work{Message: *m, Txn: &Txn{commands: Commands{submit: refuseCommit}}, reads: reads}
	w.Message.Body = bytes.Clone(m.Body) // Decoding in place must not change the fingerprint or a retry.
	return w
}

// refuseCommit prevents a handler from committing its transaction without completing the message.
func refuseCommit(context.Context, engine.Command) (Result, error) {
	return Result{}, invalidField("txn",
		"a handler must not call Commit; Handle commits the transaction when the handler returns")
}

// Get reads a key like [Client.Get], and makes the message's completion conditional on the key
// being unchanged, or still absent. If the key has changed, neither branch of w.Txn is applied and
// the handler runs again. The rerun does not count as a failure.
//
// With [WithExternal], the rerun has the same idempotency key. If the idempotency window is 0, a
// rerun is unsafe, so the message becomes uncertain. A rerun must check [Grant.MaybeSent] before it
// decides to skip the downstream request, because the first run may have sent that request already.
//
// If the handler fails, and the values that it has read may never have existed together, they are read
// again. If one has changed, the failure is discarded and the handler runs again.
//
// Get does not see the writes in w.Txn. Each key uses one of the transaction's comparisons. Get is
// safe for concurrent use until the handler returns.
func (w *Work) Get(ctx context.Context, key string) (GetResult, error) {
	s := w.reads
	if s == nil {
		return GetResult{}, invalidField("get", "Work.Get needs a Work from Consumer.Handle or Consumer.Run")
	}
	if s.warn != nil {
		s.warn()
	}
	start := time.Now()
	s.calls.begin()
	r, err := s.client.get(ctx, key, nil)
	s.calls.end(ctx.Err() == nil)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil && !errors.Is(err, ErrNotFound) {
		if !cutShortByHandler(ctx, err, time.Since(start)) {
			s.err = err
		}
		return r, err
	}
	s.guardLocked(readOf(key, r))
	return r, err
}

// stalledReadAfter is how long a read must wait for a response before the delay counts as an
// outage.
const stalledReadAfter = time.Second

// cutShortByHandler reports whether a read failed only because the handler gave the read too little
// time. Such an error must count as a failure. Otherwise a handler that is always too slow would be
// retried forever.
func cutShortByHandler(ctx context.Context, err error, waited time.Duration) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && ctx.Err() != nil && waited < stalledReadAfter && (e.Code == CodeNotSent || e.Code == CodeUnanswered)
}

// run calls the handler. A panic becomes an error, so that it affects only this message.
func (w *Work) run(ctx context.Context, c *Consumer, h Handler) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("handler panicked: %v", v)
			c.client.config.Log.Error("handler panicked",
				c.logArgs(&w.Message, "consumer", c.name, "err", err, "stack", string(debug.Stack()))...)
		}
	}()
	w.result, err = h(context.WithValue(ctx, readSetKey{}, w.reads), w)
	return err
}

// commitFunc atomically runs a transaction and completes a message.
type commitFunc func(context.Context, *kvoncev1.Txn, record) (inboxResponse, error)

// commit records the handler's result. It returns errLostRace if a key that was read has changed.
func (w *Work) commit(ctx context.Context, send commitFunc) (Receipt, error) {
	txn, err := w.Txn.message("handle")
	if err != nil {
		return Receipt{}, err
	}
	if guarded, _ := w.reads.snapshot(); len(guarded) > 0 {
		return w.commitGuarded(ctx, send, txn, guardsOf(guarded))
	}
	resp, err := send(ctx, txn, record{result: w.result, failed: w.RecordFailed})
	return resp.receipt(), err
}

// commitGuarded commits txn only if the guards hold. A response does not show which comparison
// failed, so the Else branch is replaced by reads of the compared keys. If only the handler's own
// comparisons failed, a second request applies its Else branch, provided that no key has changed.
func (w *Work) commitGuarded(ctx context.Context, send commitFunc, txn *kvoncev1.Txn, guards []*kvoncev1.Compare) (Receipt, error) {
	compares, r := slices.Concat(guards, txn.GetCompares()), record{result: w.result}
	for {
		resp, err := send(ctx, &kvoncev1.Txn{Compares: compares, ThenOps: txn.GetThenOps(), ElseOps: readRevisions(compares)}, r)
		if !errors.Is(err, ErrCompareFailed) {
			return resp.receipt(), err
		}
		current := pinRevisions(compares, resp.Response.GetCommand().GetOps())
		if !slices.EqualFunc(guards, current[:len(guards)], sameRevision) {
			return Receipt{}, errLostRace
		}
		if !w.RecordFailed {
			return Receipt{}, err
		}
		asElse := record{result: w.result, elseBranch: true}
		resp, err = send(ctx, &kvoncev1.Txn{Compares: current, ThenOps: txn.GetElseOps()}, asElse)
		if !errors.Is(err, ErrCompareFailed) {
			return resp.receipt(), err
		}
	}
}

func sameRevision(a, b *kvoncev1.Compare) bool { return a.GetModRevision() == b.GetModRevision() }

// readRevisions returns operations that read the revisions of the compared keys. They omit the
// values, which could exceed the response size limit.
func readRevisions(compares []*kvoncev1.Compare) []*kvoncev1.Op {
	ops := make([]*kvoncev1.Op, len(compares))
	for i, c := range compares {
		r := &kvoncev1.Range{Start: c.GetKey(), End: slices.Concat(c.GetKey(), []byte{0}), KeysOnly: true}
		ops[i] = &kvoncev1.Op{Kind: &kvoncev1.Op_Range{Range: r}}
	}
	return ops
}

// pinRevisions returns comparisons that require the compared keys to still have the revisions that
// readRevisions found.
func pinRevisions(compares []*kvoncev1.Compare, results []*kvoncev1.OpResult) []*kvoncev1.Compare {
	revisions := make(map[string]uint64, len(results))
	for _, r := range results {
		for _, kv := range r.GetKvs() {
			revisions[string(kv.GetKey())] = kv.GetModRevision()
		}
	}
	pinned := make([]*kvoncev1.Compare, len(compares))
	for i, c := range compares {
		key := string(c.GetKey())
		pinned[i] = ModRevision(key).Equals(revisions[key]).pb
	}
	return pinned
}
