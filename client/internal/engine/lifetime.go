package engine

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// checksPerLifetime is how many times a lifetime checks the clock before its deadline. A single
// timer is not enough, because it fires late if the machine is suspended.
const checksPerLifetime = 20

// SafeDuration returns how long a registration is guaranteed to exist after a successful request
// was sent. It subtracts 10% of the TTL to allow for clock drift.
func SafeDuration(ttl time.Duration) time.Duration { return ttl - ttl/10 }

// Lifetime is a context that is cancelled before the cluster can expire a registration and delete
// its ephemeral keys and locks. Its methods never take the driver's mutex, because callers pass the
// lifetime back to the client as their context.
type Lifetime struct {
	context.Context
	cancel context.CancelCauseFunc
	code   Code // error code of the cancellation cause
	// clusterID identifies the cluster of the registration.
	clusterID []byte
	duration  time.Duration

	mu       sync.Mutex
	deadline time.Time
	timer    *time.Timer
}

func newLifetime(id *identity, code Code) *Lifetime {
	l := &Lifetime{code: code, clusterID: id.clusterID, duration: SafeDuration(id.ttl())}
	l.Context, l.cancel = context.WithCancelCause(context.Background())
	l.mu.Lock()
	defer l.mu.Unlock()
	l.deadline = id.confirmed.Add(l.duration)
	l.timer = time.AfterFunc(l.untilNextCheckLocked(), l.checkPeriodically)
	return l
}

func (l *Lifetime) untilNextCheckLocked() time.Duration {
	return min(time.Until(l.deadline), l.duration/checksPerLifetime)
}

func (l *Lifetime) checkPeriodically() {
	l.Check()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.Context.Err() == nil {
		l.timer.Reset(l.untilNextCheckLocked())
	}
}

// Err implements [context.Context]. It checks the deadline first, because the timer may not have
// fired yet after a process pause.
func (l *Lifetime) Err() error {
	l.Check()
	return l.Context.Err()
}

// Done implements [context.Context]. Like Err, it checks the deadline first.
func (l *Lifetime) Done() <-chan struct{} {
	l.Check()
	return l.Context.Done()
}

// Check ends the lifetime if its deadline has passed. It consults the wall clock too, because the
// monotonic clock stops while the machine sleeps.
func (l *Lifetime) Check() {
	deadline, now := l.ValidUntil(), time.Now()
	if !now.Before(deadline) || !now.Round(0).Before(deadline) {
		// Call l.end even if the lifetime has already ended, because a concurrent call may not have
		// cancelled the locks' contexts yet.
		l.End(fmt.Sprintf("the registration was not renewed for %v; the cluster was unreachable, the token was "+
			"rejected, or this process was suspended", l.duration), nil)
	}
}

// ClusterID returns the ID of the registration's cluster.
func (l *Lifetime) ClusterID() []byte { return l.clusterID }

// ValidUntil returns the time at which the lifetime ends, unless it is extended.
func (l *Lifetime) ValidUntil() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.deadline
}

// extend moves the deadline after a successful request that was sent at the given time.
func (l *Lifetime) extend(sent time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.Context.Err() == nil {
		l.deadline = sent.Add(l.duration)
	}
}

// End cancels the context. The client then stops renewing the registration.
func (l *Lifetime) End(reason string, cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.timer.Stop()
	l.cancel(&Error{Code: l.code, Outcome: NotApplied, Message: reason, Cause: cause})
}

// lifetimeLocked returns the lifetime of an identity that has written an ephemeral key.
func (d *Driver) lifetimeLocked(id *identity) *Lifetime {
	if id.lifetime == nil {
		code := codeEphemeralLost
		if d.config.forLocks {
			code = codeLockLost
		}
		id.lifetime = newLifetime(id, code)
		d.engine.endLifetime(id)
		d.wakeLocked() // the next keepalive may be due sooner
	}
	return id.lifetime
}

// confirm records that a successful write or keepalive restarted the registration's TTL. The TTL
// restarted no earlier than when this attempt was sent. For a replayed response, the send time of
// the first attempt is used instead.
func (id *identity) confirm(f attempt, r *kvoncev1.Response) {
	sent := f.at
	if f.call != nil && r.GetReplayed() {
		sent = f.call.sent
	}
	if !sent.After(id.confirmed) {
		return
	}
	id.confirmed = sent
	if id.lifetime != nil {
		id.lifetime.extend(sent)
	}
}

// endLifetime cancels an identity's lifetime if the identity has ended or the client is closing.
// The cancellation notifies the callers that wrote ephemeral keys under that identity.
func (e *engine) endLifetime(id *identity) {
	switch {
	case id == nil || id.lifetime == nil:
	case e.closing:
		id.lifetime.End("", errClosed)
	case id.clusterLost || e.fromOldCluster(id):
		id.lifetime.End("the cluster was restored or replaced", nil)
	case id.ended:
		id.lifetime.End("the registration expired", nil)
	}
}

// abandonLapsedIdentity stops using a registration whose ephemeral keys were reported as lost. The
// registration may have survived an outage, and renewing it would keep those keys alive without an
// owner.
func (e *engine) abandonLapsedIdentity() {
	id := e.id
	isOwner := id != nil && id.lifetime != nil
	if isOwner && !id.ended && !e.closing && id.lifetime.Err() != nil {
		id.ended = true
		e.updateLifecycle()
	}
}
