package sqlidempotent

import (
	"bytes"
	"context"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sqlrequest"
)

// nestedWait replaces Wait in an inner mounting, because the outer one already holds a connection.
const nestedWait = 20 * time.Millisecond

// outerRun returns the nearest enclosing run on the same pool. A context can outlive its request.
func (h *handler) outerRun(ctx context.Context) *run {
	outer := runOf(ctx)
	for outer != nil && outer.store.DB.Pool != h.store.DB.Pool {
		outer = outer.enclosing
	}
	if outer == nil || outer.hasReturned() {
		return nil
	}
	return outer
}

// coveringRun returns the outer run that already provides the transaction and the record, or nil.
func (r *run) coveringRun() *run {
	for outer := r.outer; outer != nil; outer = outer.outer {
		if r.message.Key == "" || (outer.message.Key == r.message.Key && outer.store.Consumer == r.store.Consumer) {
			return outer
		}
	}
	return nil
}

func (r *run) passOnWithin(outer *run) {
	otherFingerprint := r.message.Key != "" && !bytes.Equal(r.message.Fingerprint, outer.message.Fingerprint)
	if otherFingerprint || r.Timeout != outer.Timeout {
		r.request.WarnOnce("the middleware is mounted twice, so the inner Timeout and fingerprint are ignored; " +
			"let the outer mounting Skip the route")
	}
	r.request.PassOn(r.next)
}

// applyNested records a key that the outer mounting does not know, such as a webhook's, in that
// mounting's transaction.
func (r *run) applyNested(m consume.Message) (consume.Receipt, error) {
	ctx, done := context.WithCancel(r.request.HTTP.Context())
	defer done()
	select { // The rollback of one subrequest would also undo a parallel one.
	case r.outer.nesting <- struct{}{}:
		defer func() { <-r.outer.nesting }()
	case <-ctx.Done():
		return consume.Receipt{}, sqlrequest.ErrRunning
	}
	patience, cancel := context.WithTimeout(ctx, nestedWait)
	defer cancel()
	if !r.store.Turns.Take(patience, ctx, m.Key) {
		return consume.Receipt{}, sqlrequest.ErrRunning
	}
	if r.outer.outliveCaller != nil {
		r.outer.outliveCaller()
	}
	receipt, err := r.Inbox.OnceWith(ctx, r.outer.view, m, func(ctx context.Context) ([]byte, error) {
		return r.handle(ctx, r.outer.scope.Nest, m)
	})
	r.store.MaintainIfDue()
	if err == nil {
		r.outer.usedTx.Store(true)
	}
	if err == nil && bytes.HasPrefix(receipt.Result, []byte("HTTP/1.1 4")) { // a final rejection
		r.outer.commitsRejection.Store(true)
	}
	return receipt, err
}
