package idempotent

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client"
)

// errCallerGone is the cause with which the context of an abandoned stream is cancelled.
var errCallerGone = errors.New("the caller has disconnected")

// supervisor decides when a running handler must stop. A disconnect or an expired lease is not
// reason enough: a handler that stops between two side effects leaves its request uncertain, and
// the cluster accepts its response until another attempt takes over.
type supervisor struct {
	*run
	grant    *client.Grant
	cancel   context.CancelCauseFunc
	watchers sync.WaitGroup

	interruption sync.Once
	interrupted  bool
}

// supervise calls handle with a context that ends only when the handler must stop. It reports
// whether that happened. Whatever is written afterwards may come from an inner middleware, such as
// a compressor, and does not show that the handler finished.
func (r *run) supervise(lease context.Context, g *client.Grant, handle func(context.Context)) (interrupted bool) {
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(lease))
	s := &supervisor{run: r, grant: g, cancel: cancel}
	caller := r.request.HTTP.Context()
	s.watchers.Go(func() { s.watchCaller(ctx, caller) })
	if deadline, ok := caller.Deadline(); ok {
		s.watchers.Go(func() { s.watchDeadline(ctx, deadline) })
	}
	s.watchers.Go(func() { s.watchLease(ctx, lease) })
	slow := time.AfterFunc(r.Grace, func() { r.request.Warn("the handler is still running after %v", r.Grace) })
	func() {
		defer s.watchers.Wait()
		defer cancel(nil)
		defer slow.Stop()
		handle(ctx)
	}()
	return s.interrupted
}

// watchCaller ends a stream that nobody receives, which might otherwise block retries forever.
func (s *supervisor) watchCaller(ctx, caller context.Context) {
	if await(ctx, caller.Done()) && await(ctx, s.response.Started()) && await(ctx, time.After(s.Grace)) {
		s.interrupt(errCallerGone)
	}
}

// watchDeadline only warns about an outer timeout, because slow handlers rely on outliving one.
func (s *supervisor) watchDeadline(ctx context.Context, deadline time.Time) {
	if await(ctx, time.After(time.Until(deadline))) {
		s.request.WarnOnce("the handler has outlived the request's deadline, which it does not see; " +
			"if it should stop then, set a context deadline inside Wrap, but keep http.TimeoutHandler outside")
	}
}

// watchWrite fails a write that is blocked for the grace. The server then treats the caller as
// disconnected, and fails all later writes.
func (r *run) watchWrite(write func()) {
	expired := make(chan struct{})
	timer := time.AfterFunc(r.Grace, func() {
		defer close(expired)
		r.request.Warn("the caller has stopped reading for %v; closing its connection", r.Grace)
		if err := http.NewResponseController(r.request.Writer).SetWriteDeadline(time.Unix(1, 0)); err != nil {
			r.request.Warn("cannot interrupt the write: %v", err)
		}
	})
	defer func() {
		if !timer.Stop() {
			<-expired
		}
	}()
	write()
}

// watchLease takes over the renewal once the lease has expired by the local clock. If the cluster
// still grants it, no retry can overlap the handler.
func (s *supervisor) watchLease(ctx, lease context.Context) {
	if !await(ctx, lease.Done()) {
		return
	}
	s.request.Warn("the lease was lost while the handler was running")
	err := context.Cause(lease)
	for !isFenced(err) {
		if err = s.extend(ctx); !isFenced(err) && !await(ctx, time.After(min(s.Lease/3, time.Second))) {
			return
		}
	}
	s.interrupt(err)
}

func isFenced(err error) bool {
	return errors.Is(err, client.ErrFenced) || errors.Is(err, client.ErrDead)
}

func (s *supervisor) extend(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, clusterTimeout)
	defer cancel()
	return s.grant.Extend(ctx)
}

func (s *supervisor) interrupt(cause error) {
	s.interruption.Do(func() {
		s.interrupted = true
		s.request.Warn("cancelling the handler's context: %v", cause)
		s.cancel(cause)
	})
}

// await reports whether the event happened before ctx was done.
func await[T any](ctx context.Context, event <-chan T) bool {
	select {
	case <-event:
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}

// keepRecording stores a response when it can, unless another attempt has taken over by then.
func (r *run) keepRecording() {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), clusterTimeout)
		_, err := r.grant.Complete(ctx, nil, client.RecordResult(r.result))
		cancel()
		if !mayRecordLater(err) {
			if err != nil {
				r.request.Warn("stopped trying to store the response: %v", err)
			}
			return
		}
		time.Sleep(time.Second)
	}
}

// mayRecordLater reports whether err is an outage, or a denial that a new token or role can end.
func mayRecordLater(err error) bool {
	return err != nil && !errors.Is(err, client.ErrClosed) && (errors.Is(err, client.ErrUnavailable) ||
		errors.Is(err, client.ErrUnauthenticated) || errors.Is(err, client.ErrNotAllowed) ||
		errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled))
}
