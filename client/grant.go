package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/label"
	"github.com/kvonce/kvonce/internal/wire/codes"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const ownerBytes = 16

// ErrLeaseOver is the cancellation cause of a grant's context when its lease expires.
var ErrLeaseOver = codes.Sentinel("ErrLeaseOver", "lease expired")

// Grant is a worker's lease on a message. After the lease expires, another worker may take over,
// and calls on this grant then fail with [ErrFenced]. The cluster uses the fencing token, never a
// worker's clock, to decide which worker holds the message. A Grant is safe for concurrent use.
type Grant struct {
	worker  *worker
	message Message
	terms   leaseTerms

	fence, attempt uint64
	key            string
	payloadLimit   int
	// These fields describe the message's earlier grants.
	maybeSent bool
	failures  uint64
	history   consume.History

	parent   context.Context
	mu       sync.Mutex
	deadline time.Time // when the lease expires, by the local clock
	endCause error     // why the grant ended, or nil while it is active
	// lease is what the cluster had left of the lease when it last granted or renewed it.
	lease time.Duration
	// The context and its timer are created lazily, so callers that never use Context do not pay
	// for them.
	ctx    context.Context
	cancel context.CancelCauseFunc
	timer  *time.Timer
}

// Begin acquires a lease on a message, for long-running work or external side effects. Exactly one
// return value is non-nil: the grant, the receipt of a duplicate, or an error. The errors are the
// same as for [Consumer.Process].
//
// The grant's context is derived from ctx. Finish with [Grant.Complete] or [Grant.Abandon]; if the
// worker crashes, the lease expires.
func (c *Consumer) Begin(ctx context.Context, m Message) (*Grant, *Receipt, error) {
	if err := checkKey("begin", &m); err != nil {
		return nil, nil, err
	}
	return c.direct.acquire(ctx, m, leaseTerms{leaseMs: c.mode.leaseMs})
}

// acquire implements Begin. It returns an expired grant only if that is hidden, and so can be renewed.
func (w *worker) acquire(ctx context.Context, m Message, terms leaseTerms) (*Grant, *Receipt, error) {
	for {
		resp, err := w.requestLease(terms, func(leaseMs uint64) (inboxResponse, error) {
			return w.begin(ctx, &m, terms, leaseMs)
		})
		if err != nil {
			return nil, nil, w.explainLimit(err)
		}
		if resp.result().GetStatus() != kvoncev1.InboxResult_GRANTED {
			r := resp.receipt()
			return nil, &r, nil
		}
		g := w.grant(ctx, &m, terms, &resp)
		if terms.hidden || g.remaining() > 0 {
			return g, nil, nil
		}
		w.warnOfLateGrant(&m, resp.leaseRemaining())
		g.returnLate(ctx)
	}
}

// returnLate ends a grant that arrived too late to be used. It outlasts ctx, because an external grant
// that merely expires makes its message uncertain.
func (g *Grant) returnLate(ctx context.Context) {
	ctx, cancel := grace.Extend(ctx)
	defer cancel()
	// If this call fails, the next Begin call reports the message's state.
	_, _ = g.abandon(ctx, &kvoncev1.Abandon{NotSent: true})
}

func (w *worker) warnOfLateGrant(m *Message, lease time.Duration) {
	w.client.throttledLog.Warn("lease expired before the grant arrived; retrying",
		w.logArgs(m, "consumer", w.name, "lease", lease)...)
}

// begin sends one Begin call. All of its retries carry the same random owner ID, so they receive
// the same grant.
func (w *worker) begin(ctx context.Context, m *Message, terms leaseTerms, leaseMs uint64) (inboxResponse, error) {
	if w.invalid != nil { // a configuration error: the message must be redelivered
		return inboxResponse{}, invalidOption("begin", w.invalid.Error())
	}
	owner := make([]byte, ownerBytes)
	_, _ = rand.Read(owner) // documented never to fail
	// SpanMs is the protocol's name for the idempotency window.
	begin := &kvoncev1.Begin{Delivery: deliveryOf(m), Owner: owner, LeaseMs: leaseMs,
		External: w.mode.isExternal(), SpanMs: w.mode.windowMs, Alone: terms.alone}
	begin.Delivery.SequenceUnset = terms.sequenceUnset
	return w.callCombined(ctx, w.combiners.begin, m, terms.takesTurns, &kvoncev1.BatchMessage{Begin: begin})
}

// grant builds a Grant from a Begin response. The lease is measured on the local monotonic clock,
// from the first attempt's send time. Cluster time never runs faster than that clock, so the lease
// expires locally no later than it does in the cluster.
func (w *worker) grant(ctx context.Context, m *Message, terms leaseTerms, resp *inboxResponse) *Grant {
	i := resp.result()
	return &Grant{
		worker: w, message: *m, terms: terms, parent: ctx,
		lease: resp.leaseRemaining(), deadline: resp.Sent.Add(resp.leaseRemaining()),
		fence: i.GetFence(), attempt: i.GetAttempts(), key: i.GetDownstreamKey(), payloadLimit: resp.payloadLimit(),
		maybeSent: i.GetMaybeSent(), failures: i.GetFailures(),
		history: consume.History{Lost: i.GetLostGrants(), Crashes: i.GetCrashes()},
	}
}

// Context returns a context that is cancelled when the lease expires (with cause [ErrLeaseOver]) or
// the grant is lost, completed or abandoned. Stop all external calls when it is done.
func (g *Grant) Context() context.Context {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ctx != nil {
		return g.ctx
	}
	g.ctx, g.cancel = context.WithCancelCause(g.parent)
	g.timer = time.AfterFunc(time.Until(g.deadline), func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.checkEndedLocked() // the lease may just have been extended
	})
	g.checkEndedLocked()
	return g.ctx
}

// checkEndedLocked returns why the grant has ended, or nil if it is still active. It cancels the
// context of an ended grant. The caller must hold g.mu.
func (g *Grant) checkEndedLocked() error {
	if g.endCause == nil && !g.terms.hidden && !time.Now().Before(g.deadline) {
		g.endCause = ErrLeaseOver
	}
	if g.endCause != nil && g.ctx != nil {
		g.timer.Stop()
		g.cancel(g.endCause)
	}
	return g.endCause
}

func (g *Grant) hasEnded() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.checkEndedLocked() != nil
}

// Fence returns the grant's fencing token. Every later grant, for any message, has a higher token.
// A paused worker can outlive its lease. To block that worker's writes, a downstream system can
// reject any token lower than the highest token it has seen for the resource.
func (g *Grant) Fence() uint64 { return g.fence }

// Attempt returns the number of grants issued for the message, including this one.
func (g *Grant) Attempt() uint64 { return g.attempt }

// MaybeSent reports whether an earlier attempt may have reached the downstream system. If so, the
// handler must not complete the message as if nothing was sent: it must repeat the request with the
// same idempotency key, or look up the request's result.
func (g *Grant) MaybeSent() bool { return g.maybeSent }

// Extend renews the lease for its full duration. It returns [ErrNotExtended] if the lease would
// outlast the idempotency window, and [ErrFenced] if another worker has taken over. It does not
// revive a grant whose context is done.
func (g *Grant) Extend(ctx context.Context) error {
	resp, err := g.worker.requestLease(g.terms, func(leaseMs uint64) (inboxResponse, error) {
		extend := &kvoncev1.Extend{Fence: g.fence, LeaseMs: leaseMs}
		return g.call(ctx, "extend", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Extend{Extend: extend}})
	})
	if err != nil {
		return err
	}
	if cause := g.extendDeadline(resp.Sent, resp.leaseRemaining()); cause != nil {
		return &Error{Op: "extend", Code: CodeLeaseOver, Outcome: NotApplied, Cause: cause}
	}
	return nil
}

// keepAlive renews the lease in the background until stop is called. It does nothing unless the
// grant's terms say so.
func (g *Grant) keepAlive() (stop func()) {
	if !g.terms.renews {
		return func() {}
	}
	wanted, cancel := context.WithCancel(context.Background())
	stopped := make(chan struct{})
	// Most handlers finish before the first renewal, and then need no goroutine.
	first := time.AfterFunc(g.untilRenewal(), func() {
		defer close(stopped)
		ctx, end := g.renewalContext()
		defer end()
		context.AfterFunc(wanted, end)
		g.extendUntil(ctx)
	})
	return func() {
		cancel()
		if !first.Stop() {
			<-stopped
		}
	}
}

// renewalAfterDeadline limits how long a handler that ignores its context keeps the default lease.
const renewalAfterDeadline = time.Minute

func (g *Grant) renewalContext() (context.Context, context.CancelFunc) {
	if g.terms.hidden {
		return grace.ExtendBy(g.parent, renewalAfterDeadline)
	}
	return context.WithCancel(g.Context())
}

// extendUntil renews the lease whenever a third of its duration has elapsed. It stops when ctx is
// done or the cluster rejects a renewal.
func (g *Grant) extendUntil(ctx context.Context) {
	for wait := g.untilRenewal(); ; {
		select {
		case <-time.After(max(wait, time.Millisecond)):
		case <-ctx.Done():
			return
		}
		err := g.Extend(ctx)
		_, rejected := errors.AsType[*MessageError](err)
		switch {
		case err == nil:
			wait = g.untilRenewal()
		case g.terms.hidden && errors.Is(err, ErrStopped): // The operator may lift the stop.
			wait = retryAfter
		case rejected:
			return
		case g.remaining() <= 0:
			wait = retryAfter
		default:
			wait = g.remaining() / 3
		}
	}
}

// untilRenewal returns the time until a third of the lease has elapsed.
func (g *Grant) untilRenewal() time.Duration { return g.remaining() - g.leaseDuration()/3*2 }

func (g *Grant) leaseDuration() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.lease
}

// remaining returns the time until the lease expires.
func (g *Grant) remaining() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return time.Until(g.deadline)
}

// extendDeadline moves the lease's local deadline forward. If the grant has already ended, it
// returns the cause instead.
func (g *Grant) extendDeadline(sent time.Time, lease time.Duration) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if cause := g.checkEndedLocked(); cause != nil {
		return cause
	}
	g.lease = lease
	if until := sent.Add(lease); until.After(g.deadline) { // responses can arrive out of order
		g.deadline = until
	}
	if g.timer != nil {
		g.timer.Reset(time.Until(g.deadline))
	}
	return nil
}

// Complete atomically runs t, which may be nil, and marks the message as completed. It succeeds
// even after the lease expires, unless another worker has taken over: then it changes nothing and
// returns [ErrFenced]. After [ErrCompareFailed] the grant is still held.
func (g *Grant) Complete(ctx context.Context, t *Txn, options ...RecordOption) (Receipt, error) {
	txn, err := t.message("complete")
	if err != nil {
		return Receipt{}, err
	}
	resp, err := g.complete(ctx, txn, recordOf(options))
	return resp.receipt(), err
}

func (g *Grant) complete(ctx context.Context, txn *kvoncev1.Txn, r record) (inboxResponse, error) {
	complete := &kvoncev1.Complete{Fence: g.fence, Txn: txn, Result: r.result, RecordFailed: r.failed,
		ElseBranch: r.elseBranch, SequenceUnset: g.terms.sequenceUnset}
	call := &kvoncev1.BatchMessage{Complete: complete}
	resp, err := g.worker.callCombined(ctx, g.worker.combiners.complete, &g.message, g.terms.takesTurns, call)
	if err == nil {
		g.end(context.Canceled)
	} else {
		g.endIfLost(err)
	}
	return resp, err
}

// Abandon releases the grant without completing the message. The reason argument determines what
// happens next:
//
//   - [NotSent]: the attempt had no external side effect. The message can be retried immediately.
//   - [GiveUp]: the message is dead-lettered with the first 1,024 bytes of reason, and never runs.
//   - Any other reason, including nil, acts like NotSent, except with [WithExternal]: then the
//     message becomes uncertain and Abandon returns [ErrUncertain].
//
// To reject a message permanently when WithExternal is set, use GiveUp(NotSent(err)). If an earlier
// attempt may have had a side effect, the message becomes uncertain instead.
//
// A non-nil reason counts as a failure and is stored as the last error.
func (g *Grant) Abandon(ctx context.Context, reason error) error {
	_, err := g.abandon(ctx, &kvoncev1.Abandon{
		NotSent: consume.IsNotSent(reason), GiveUp: consume.HandlerGaveUp(reason), Reason: failureText(reason)})
	return err
}

// failureText returns the error text to store for a failure. The text is empty only for a nil
// reason, because the cluster does not count a failure whose text is empty.
func failureText(reason error) string {
	if reason == nil {
		return ""
	}
	return cmp.Or(label.Text(fmt.Sprint(reason)), "unspecified error")
}

func (g *Grant) abandon(ctx context.Context, x *kvoncev1.Abandon) (inboxResponse, error) {
	x.Fence = g.fence
	if x.GiveUp {
		x.Payload, x.PayloadBytes = payloadOf(&g.message, g.payloadLimit), uint64(len(g.message.Body))
	}
	resp, err := g.call(ctx, "abandon", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Abandon{Abandon: x}})
	switch resp.result().GetStatus() {
	case kvoncev1.InboxResult_DEAD:
		if x.GiveUp {
			err = nil
		}
	case kvoncev1.InboxResult_ABANDONED:
		g.end(context.Canceled)
		if x.GiveUp {
			err = &Error{Op: "abandon", Code: CodeNotGivenUp, Outcome: NotApplied, Message: "an earlier attempt may have had an external side effect"}
		}
	}
	return resp, err
}

// Release ends the grant as if its lease had expired. Call it only once the work has stopped. Unlike
// [Grant.Abandon], it keeps the idempotency window of [WithExternal] open. Without a window, the
// message becomes uncertain and Release returns [ErrUncertain]. From feature level 9, an operator can
// then resolve the message at once.
//
// A non-nil reason counts as a failure and is stored as the last error.
func (g *Grant) Release(ctx context.Context, reason error) error {
	if _, err := g.release(ctx, failureText(reason)); err != nil {
		return err
	}
	g.end(context.Canceled)
	return nil
}

// release ends a grant whose work may have reached the downstream system, and keeps the idempotency
// window open.
func (g *Grant) release(ctx context.Context, reason string) (inboxResponse, error) {
	return g.call(ctx, "release", &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Release{Release: &kvoncev1.Release{
		Fence: g.fence, Reason: reason}}})
}

// call sends an inbox call for the grant's message.
func (g *Grant) call(ctx context.Context, op string, k *kvoncev1.InboxCall) (inboxResponse, error) {
	resp, err := g.worker.call(ctx, op, &g.message, k)
	g.endIfLost(err)
	return resp, err
}

// endIfLost ends the grant if a call's error shows that the grant is no longer held.
func (g *Grant) endIfLost(err error) {
	var decided *MessageError
	if errors.As(err, &decided) && !errors.Is(err, ErrCompareFailed) && !errors.Is(err, ErrNotExtended) {
		g.end(err)
	}
}

// end ends the grant and cancels its context. Only the first cause is kept.
func (g *Grant) end(cause error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.checkEndedLocked() == nil {
		g.endCause = cause
		g.checkEndedLocked()
	}
}
