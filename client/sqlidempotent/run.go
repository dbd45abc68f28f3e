package sqlidempotent

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/httponce"
	"github.com/kvonce/kvonce/client/internal/sqljoin"
	"github.com/kvonce/kvonce/client/internal/sqlrequest"
	"github.com/kvonce/kvonce/internal/state/downstream"
)

var rejectedStatement = httponce.Internal("one of the handler's statements was rejected" + soRolledBack)

// run is one request's passage through a mounting.
type run struct {
	*handler
	request   *httponce.Request
	message   consume.Message // has no key if the request has none
	enclosing *run            // the nearest enclosing mounting, on any pool
	outer     *run            // the enclosing mounting whose transaction this one shares, if any

	// These are nil until the handler starts.
	scope    *sqljoin.Scope
	view     *sqljoin.View
	nesting  chan struct{} // held by the inner mounting that is running
	response *httponce.Response
	// returned is closed when the handler has returned, which can be after the rollback. Until then,
	// its goroutine owns request.HTTP, response and panicked.
	returned chan struct{}
	panicked any

	timedOut                 bool
	usedTx, commitsRejection atomic.Bool
	afterCommit              sqljoin.Callbacks
	// outliveCaller is set if the request has no key. It hides a later disconnect from the handler.
	outliveCaller func() bool
}

// apply runs the request's transaction. A history that was imported from the cluster's middleware
// can lead to the request's legacy key, under which it then stays.
func (r *run) apply() (consume.Receipt, error) {
	patience, cancel := context.WithTimeout(r.request.HTTP.Context(), r.Wait)
	defer cancel()
	var legacyKey string
	if r.KeyFunc == nil {
		legacyKey = r.request.LegacyKey()
	}
	receipt, err := r.applyAs(patience, r.message, legacyKey)
	if errors.Is(err, sqlrequest.ErrLegacy) {
		return r.applyAs(patience, r.request.LegacyMessage(r.message.Fingerprint), "")
	}
	if receipt.Duplicate {
		if legacy, ok := httponce.DecodeReference(receipt.Result); ok {
			return r.applyAs(patience, legacy, "")
		}
	}
	return receipt, err
}

func (r *run) applyAs(patience context.Context, m consume.Message, legacyKey string) (consume.Receipt, error) {
	if r.outer != nil {
		return r.applyNested(m)
	}
	return r.store.Apply(patience, sqlrequest.Request{Message: m, LegacyKey: legacyKey, Label: r.request.Key,
		MaxRunning: r.MaxRunning, Handle: func(tx *sqljoin.Tx) ([]byte, error) {
			return r.handle(context.WithoutCancel(patience), tx.Enter, m)
		}})
}

// enterFunc starts the handler's use of its own or an outer mounting's transaction.
type enterFunc func(ctx, handling context.Context) (context.Context, *sqljoin.Scope)

// handle returns at the deadline even if the handler does not, which frees its locks and connection.
// A handler that waits for a second connection, or for its own locks, could otherwise hang forever.
func (r *run) handle(ctx context.Context, enter enterFunc, m consume.Message) ([]byte, error) {
	if err := r.request.HTTP.Context().Err(); err != nil { // It could overwrite the caller's next request.
		return nil, fmt.Errorf("the request was abandoned before its handler started: %w", err)
	}
	ctx = httponce.WithDownstreamKey(context.WithValue(ctx, runKey{}, r), r.downstreamKey(m.Key))
	r.afterCommit.Warn = r.request.Warn
	ctx = sqljoin.WithCallbacks(ctx, &r.afterCommit)
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	if m.Key == "" { // No retry could get its response.
		r.outliveCaller = context.AfterFunc(r.request.HTTP.Context(), cancel)
		defer r.outliveCaller()
	}
	r.startHandler(enter(ctx, ctx))
	result, err := r.awaitHandler(ctx)
	switch {
	case err == nil:
		return result, r.leave()
	case r.hasReturned():
		r.scope.Abandon(nil)
	default:
		r.scope.Abandon(r.returned)
	}
	if rejection := r.scope.Rejection(); rejection != nil { // The handler's own response may hide the remedy.
		r.request.Warn("rolling back: %v", rejection)
	}
	return nil, err
}

func (r *run) awaitHandler(ctx context.Context) ([]byte, error) {
	select {
	case <-r.returned:
	case <-ctx.Done():
	}
	switch ctx.Err() {
	case context.Canceled:
		return nil, r.rollBack(cancelled, "the request has no key, and its caller or an outer handler cancelled it")
	case context.DeadlineExceeded:
		r.timedOut = true
		return nil, r.rollBack(timedOut, "the handler exceeded its deadline (Timeout is %v); a statement "+
			"outside its transaction can wait for that transaction's locks, or for a connection if the "+
			"application holds the pool's last one; MaxRunning leaves more of them free", r.Timeout)
	}
	return r.resultToStore()
}

func (r *run) hasReturned() bool {
	select {
	case <-r.returned:
		return true
	default:
		return false
	}
}

func (r *run) leave() error {
	undone, err := r.scope.Leave()
	switch {
	case errors.Is(err, sqljoin.ErrLostWrite):
		return r.rollBack(lostWrite, "%v", err)
	case err != nil:
		return r.rollBack(rejectedStatement, "%v", err)
	}
	if undone {
		r.request.Warn("rolled back a transaction that was still open when the handler returned; commit it " +
			"before that, or start its goroutine with AfterCommit")
	}
	return nil
}

func (r *run) startHandler(ctx context.Context, scope *sqljoin.Scope) {
	r.scope, r.view, r.nesting = scope, sqljoin.NewView(scope), make(chan struct{}, 1)
	r.response, r.returned = httponce.NewResponse(r.request.Writer), make(chan struct{})
	r.response.Withhold()
	go func() {
		defer close(r.returned)
		r.panicked = http.ErrAbortHandler // remains after runtime.Goexit
		r.panicked = r.request.Call(ctx, r.next, r.response)
	}()
}

// downstreamKey is random without a message key, so that two requests' outbox events never share one.
func (r *run) downstreamKey(messageKey string) string {
	if messageKey == "" {
		messageKey = rand.Text()
	}
	return downstream.Key(downstream.UserScope, r.store.Consumer, messageKey)
}

// finish responds to the caller, after the transaction has ended.
func (r *run) finish(receipt consume.Receipt, err error) {
	if r.response != nil {
		<-r.returned
		r.warnIfTxUnused(err)
	}
	if err == nil {
		r.releaseCallbacks()
	}
	switch {
	case r.response == nil && err != nil:
		r.writeError(err)
	case r.response == nil && (len(receipt.Result) == 0 || string(receipt.Result) == sqlrequest.NoResult):
		r.request.ReplayGone(httponce.OutcomeGone)
	case r.response == nil:
		r.request.Replay(receipt.Result)
	case r.panicked != nil:
		r.rethrow()
	case err != nil && !errors.Is(err, errNotApplied):
		r.dropResponse()
		r.writeError(err)
	case r.response.Size() > httponce.BufferBytes: // Only a part of it was buffered.
		r.response.Drop()
		r.request.Writer.WriteHeader(r.response.Status())
	default:
		r.response.Send()
	}
}

// ginWriter is Gin's http.ResponseWriter, which only notes a status until the body begins.
type ginWriter interface{ Written() bool }

// rethrow leaves the response to the outer panic recovery. That may write nothing, which means 200:
// Echo's does so if the response had begun, and Gin's for a broken connection to any server.
func (r *run) rethrow() {
	r.dropResponse()
	if _, isGin := r.request.Writer.(ginWriter); isGin || !r.response.Silent() {
		r.request.Writer.WriteHeader(http.StatusInternalServerError)
	} else {
		r.response.Send() // Echo's adapter still writes to it.
	}
	panic(r.panicked)
}

// dropResponse keeps a success that was rolled back from the caller. The usual adapters for Gin let
// the handler bypass the buffer, and then only a failed write can do that.
func (r *run) dropResponse() {
	r.response.Drop()
	if w, ok := r.request.Writer.(ginWriter); ok && w.Written() {
		_ = http.NewResponseController(r.request.Writer).SetWriteDeadline(time.Unix(1, 0)) // The cause is logged.
	}
}
