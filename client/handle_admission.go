package client

import (
	"cmp"
	"container/list"
	"context"
	"errors"
	"sync"
	"time"
)

// A client's writes wait in one queue. In a backlog, each completion would wait behind the requests for
// the grants of all newer messages, and its lease could expire there. So while grants are slow, the
// backlog waits in the client instead.

const (
	// minAdmitted requests may be in flight however slow the cluster is.
	minAdmitted = 16
	// tolerableWait is how much longer a grant may take than it does without a backlog.
	tolerableWait = 250 * time.Millisecond
)

// admissionLimit is the number of requests for grants that may be in flight. Its zero value is no limit.
type admissionLimit struct {
	requests float64
	// baseline is the time that a grant takes without a backlog of this client.
	baseline time.Duration
}

func (l admissionLimit) admits(inFlight int) bool {
	return l.requests == 0 || float64(inFlight) < l.requests
}

// after returns the limit after a response. It changes by half in each round trip, and ends with the
// backlog.
func (l admissionLimit) after(took time.Duration, inFlight, waiting int) admissionLimit {
	const step = 0.5
	hasBacklog := inFlight > minAdmitted
	if !hasBacklog || l.baseline == 0 || took < l.baseline {
		l.baseline = took
	}
	switch {
	case took > l.baseline+tolerableWait:
		current := cmp.Or(l.requests, float64(inFlight))
		l.requests = max(current-step, minAdmitted)
	case waiting > 0:
		l.requests += step
	default:
		l.requests = 0
	}
	return l
}

// afterSilence returns the limit once no request has had a response for that long.
func (l admissionLimit) afterSilence(silence time.Duration, inFlight int) admissionLimit {
	if l.requests == 0 && inFlight > minAdmitted && silence > l.baseline+tolerableWait {
		l.requests = float64(inFlight)
	}
	return l
}

// admissions lets the calls of Handle request their grants in the order of their arrival.
type admissions struct {
	mu       sync.Mutex
	limit    admissionLimit
	inFlight int
	// silentSince is when the last request ended, or the first one in flight began.
	silentSince time.Time
	waiting     list.List // of chan struct{}, which is closed on admission
}

// enter waits until a grant may be requested. The caller must pass the result to leave.
func (a *admissions) enter(ctx context.Context) (entered time.Time) {
	now := time.Now()
	a.mu.Lock()
	if a.inFlight == 0 {
		a.silentSince = now
	}
	a.limit = a.limit.afterSilence(now.Sub(a.silentSince), a.inFlight)
	if a.waiting.Len() == 0 && a.limit.admits(a.inFlight) {
		a.inFlight++
		a.mu.Unlock()
		return now
	}
	admitted := make(chan struct{})
	place := a.waiting.PushBack(admitted)
	a.mu.Unlock()

	patience, cancel := halfOfTheTimeLeft(ctx)
	defer cancel()
	select {
	case <-admitted:
	case <-patience.Done():
		a.admitEarly(place, admitted)
	}
	return time.Now()
}

// halfOfTheTimeLeft keeps a call from getting its turn just before its deadline. From then on, the
// engine decides whether it can still finish.
func halfOfTheTimeLeft(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, time.Until(deadline)/2)
}

func (a *admissions) admitEarly(place *list.Element, admitted chan struct{}) {
	a.mu.Lock()
	defer a.mu.Unlock()
	select {
	case <-admitted:
	default:
		a.admitLocked(place)
	}
}

func (a *admissions) admitLocked(place *list.Element) {
	a.inFlight++
	close(a.waiting.Remove(place).(chan struct{}))
}

// leave ends a request. One without a response says nothing about the cluster's queue.
func (a *admissions) leave(entered time.Time, gotResponse bool) {
	now := time.Now()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.silentSince = now
	if gotResponse {
		a.limit = a.limit.after(now.Sub(entered), a.inFlight, a.waiting.Len())
	}
	a.inFlight--
	for a.waiting.Len() > 0 && a.limit.admits(a.inFlight) {
		a.admitLocked(a.waiting.Front())
	}
}

// acquireWhenAdmitted is acquireForHandler behind the client's admissions. Run limits its messages
// itself, and the calls of other modes must reach the engine in their order, because they take no turns.
func (t *task) acquireWhenAdmitted(ctx context.Context) (*Grant, *Receipt, error) {
	if t.worker.inRun || t.worker.mode.kind != hiddenLease {
		return t.acquireForHandler(ctx)
	}
	admissions := &t.worker.client.admissions
	entered := admissions.enter(ctx)
	g, done, err := t.acquireForHandler(ctx)
	admissions.leave(entered, err == nil || errors.Is(err, ErrInProgress))
	return g, done, err
}
