package client

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client/internal/grace"
)

// watchedPredecessors limits the number of keys that a waiter watches, so that releasing a lock
// wakes only a few waiters.
const watchedPredecessors = 8

// awaitTurn returns nil once the entry holds the lock. On error, it removes the entry from the
// queue.
func (e *queueEntry) awaitTurn(ctx context.Context) error {
	err := e.awaitPredecessors(ctx)
	switch {
	case e.lifetime.Err() != nil:
		err = context.Cause(e.lifetime)
	case err == nil:
		return nil
	case ctx.Err() != nil:
		err = &Error{Code: codeLockHeld, Outcome: NotApplied, Message: "stopped waiting for the lock", Cause: grace.ContextError(ctx)}
	}
	go e.leave()
	if failure, ok := errors.AsType[*Error](err); ok {
		return withOp("lock", failure)
	}
	return err
}

func (e *queueEntry) awaitPredecessors(ctx context.Context) error {
	if len(e.ahead) == 0 {
		return nil
	}
	ctx, stop := e.whileRegistered(ctx)
	defer stop()
	for len(e.ahead) > 0 {
		err := e.watchPredecessors(ctx)
		if errors.Is(err, ErrHistoryGone) {
			err = e.readPredecessors(ctx)
		}
		if isDenied(err) {
			err = e.awaitAccess(ctx, err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// deniedRetryDelay is the delay between the reads of a lock while authentication or authorization
// fails.
const deniedRetryDelay = time.Second

func isDenied(err error) bool { return hasCodeOf(err, ErrUnauthenticated, ErrNotAllowed) }

// awaitAccess keeps a denied waiter's place for one TTL, in which its token or permission may come
// back. It returns nil once it has read the queue again.
func (e *queueEntry) awaitAccess(ctx context.Context, err error) error {
	for limit := time.Now().Add(e.owner.config.TTL); isDenied(err) && time.Now().Before(limit); {
		e.owner.driver.Sleep(ctx, deniedRetryDelay)
		err = e.readPredecessors(ctx)
	}
	return err
}

// watchPredecessors blocks until no keys are ahead of the entry, or until e.ahead contains keys
// outside the watched range. New keys always sort after the entry, so the set of keys ahead can
// only shrink.
func (e *queueEntry) watchPredecessors(ctx context.Context) error {
	start := e.ahead[0]
	changes := e.owner.Watch(ctx, start, WatchUntil(e.key+"\x00"), WatchAfter(e.revision),
		WatchCluster(hex.EncodeToString(e.lifetime.ClusterID())), WatchHeartbeat(e.owner.config.TTL/4))
	for batch, err := range changes {
		if err != nil {
			return err
		}
		if e.removedIn(batch) {
			return keyDeleted()
		}
		before := len(e.ahead)
		e.ahead = slices.DeleteFunc(e.ahead, func(key string) bool { return removes(batch, key) })
		// After the first removal, the unwatched keys further ahead are normally gone too. Read the
		// queue now to confirm that, so that the read does not delay the lock handoff.
		if e.more && len(e.ahead) < before {
			if err := e.readPredecessors(ctx); err != nil {
				return err
			}
		}
		if len(e.ahead) == 0 || e.ahead[0] < start {
			return nil
		}
	}
	return grace.ContextError(ctx)
}

// readPredecessors reads the nearest keys ahead of the entry.
func (e *queueEntry) readPredecessors(ctx context.Context) error {
	const wanted = 1 + watchedPredecessors + 1 // The last one only shows that there are more.
	keys, revision, err := e.readBackwards(ctx, wanted)
	if err != nil {
		return err
	}
	if len(keys) == 0 || keys[0] != e.key {
		return keyDeleted()
	}
	ahead := keys[1:]
	e.more = len(ahead) > watchedPredecessors
	e.ahead = ahead[:min(len(ahead), watchedPredecessors)]
	slices.Reverse(e.ahead)
	e.revision = revision
	return nil
}

// readBackwards returns the queue's keys from that of the entry towards the front, until it has at
// least the wanted number. The revision is that of the first page, because a watch that starts there
// also covers the later pages.
func (e *queueEntry) readBackwards(ctx context.Context, wanted int) (keys []string, revision uint64, err error) {
	for page, err := range e.owner.Pages(ctx, queuePrefix(e.name), e.key+"\x00", KeysOnly(), Reverse(), Limit(uint64(wanted))) {
		if err != nil {
			return nil, 0, err
		}
		revision = cmp.Or(revision, page.Revision)
		for _, kv := range page.KeyValues {
			if inQueue(e.name, kv) {
				keys = append(keys, kv.Key)
			}
		}
		if len(keys) >= wanted {
			break
		}
	}
	return keys, revision, nil
}

func (e *queueEntry) removedIn(batch WatchBatch) bool { return removes(batch, e.key) }

func removes(batch WatchBatch, key string) bool {
	return slices.ContainsFunc(batch.Events, func(event Event) bool { return event.Type != EventPut && event.Key == key })
}
