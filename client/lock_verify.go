package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client/internal/engine"
)

const (
	// monitorDelay is how long a lock must be held before the client starts to monitor its key.
	// Locks that are held only briefly need no monitor.
	monitorDelay = 250 * time.Millisecond
	// verificationsPerTTL is how often a holder reads its key. With fewer reads, an outage would
	// end the verification sooner than it ends the registration.
	verificationsPerTTL = 4
)

// verification records when a lock's key was last known to exist. Renewals cannot show that: they
// keep succeeding after an operator has deleted the key to force a release.
type verification struct {
	mu       sync.Mutex
	deadline time.Time
	// failure is the error of the latest read, or nil if that read succeeded.
	failure error
}

func (v *verification) state() (deadline time.Time, failure error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.deadline, v.failure
}

func (v *verification) set(deadline time.Time, failure error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.deadline, v.failure = deadline, failure
}

func (l *Lock) ttl() time.Duration { return l.entry.owner.config.TTL }

// check cancels the lock's context if its registration or its verification has lapsed.
func (l *Lock) check() {
	l.entry.lifetime.Check()
	if deadline, failure := l.verified.state(); !time.Now().Before(deadline) {
		l.cancel(&Error{Code: codeLockLost, Outcome: NotApplied, Cause: failure,
			Message: fmt.Sprintf("the lock was given up because its key could not be read for %v", l.ttl())})
	}
}

// monitor cancels the lock's context if its key is deleted. A watch reports that quickly, and
// periodic reads limit the delay to one TTL when the watch does not work.
func (l *Lock) monitor() {
	go l.watchKey()
	for wait := l.ttl() / verificationsPerTTL; l.pause(wait); {
		wait = l.verify()
	}
	if deadline, _ := l.verified.state(); !time.Now().Before(deadline) {
		// The registration may still be renewed. Free the lock as an expiry would, after the same
		// margin for the holder to stop.
		l.entry.owner.driver.Sleep(l.entry.lifetime, l.ttl()-engine.SafeDuration(l.ttl()))
		l.entry.leave()
	}
}

// pause waits for d, but not beyond the verification's deadline. It reports whether the lock is
// still held.
func (l *Lock) pause(d time.Duration) bool {
	deadline, _ := l.verified.state()
	l.entry.owner.driver.Sleep(l.ctx, min(d, time.Until(deadline)))
	return l.ctx.Err() == nil && l.entry.owner.driver.Context().Err() == nil
}

// verify reads the lock's key, and returns the time until the next read.
func (l *Lock) verify() time.Duration {
	owner, sent := l.entry.owner, time.Now()
	deadline, earlier := l.verified.state()
	ctx, cancel := context.WithDeadline(l.ctx, deadline)
	defer cancel()
	page, err := owner.page(ctx, l.entry.key, l.entry.key+"\x00", []ReadOption{KeysOnly()})
	switch {
	case err == nil && !slices.ContainsFunc(page.KeyValues, l.entry.is):
		l.cancel(keyDeleted())
	case err == nil:
		l.verified.set(sent.Add(l.ttl()), nil)
		return l.ttl()/verificationsPerTTL - time.Since(sent)
	case ctx.Err() == nil && !errors.Is(err, ErrClosed):
		if earlier == nil {
			owner.config.Log.Warn("cannot verify a lock; retrying until it must be given up",
				"remaining", time.Until(deadline), "err", err)
		}
		l.verified.set(deadline, err)
	}
	return min(deniedRetryDelay, l.ttl()/10)
}

// watchKey watches the lock's key for as long as the lock is held. A watch ends when it is denied,
// so watchKey starts another: the permission or the token may be back by then.
func (l *Lock) watchKey() {
	owner := l.entry.owner
	for held := true; held; held = l.pause(deniedRetryDelay) {
		for batch, err := range owner.Watch(l.ctx, l.entry.key, WatchWithListing(), watchForHolder) {
			if err != nil {
				owner.config.Log.Debug("the watch of a lock ended", "err", err)
			} else if (batch.Reset && len(batch.Events) == 0) || slices.ContainsFunc(batch.Events, l.entry.endedBy) {
				l.cancel(keyDeleted())
				return
			}
		}
	}
}

// is reports whether a key is this entry. After a forced release, a put can create another key with
// the same name.
func (e *queueEntry) is(kv KeyValue) bool { return kv.Key == e.key && kv.CreateRevision == e.token }

// endedBy reports whether an event for the entry's key shows that the entry has left the queue.
func (e *queueEntry) endedBy(event Event) bool {
	return event.Type != EventPut || !e.is(event.KeyValue)
}
