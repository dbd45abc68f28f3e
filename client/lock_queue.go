package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// queuePrefix returns the prefix of the keys in a lock's queue.
func queuePrefix(name string) string { return name + "#" }

func queueKey(name string, token uint64) string {
	return fmt.Sprintf("%s%020d", queuePrefix(name), token)
}

// inQueue distinguishes the entries of a lock's queue from other keys with the same prefix.
func inQueue(name string, kv KeyValue) bool { return kv.Key == queueKey(name, kv.CreateRevision) }

// queueEntry is this client's key in the queue of a lock.
type queueEntry struct {
	owner     *Client // see lockClients
	lifetime  *engine.Lifetime
	name, key string
	token     uint64

	// ahead holds the nearest keys ahead of this entry in the queue, in order, as observed at the
	// entry's revision or later. The more field reports that other keys may precede them.
	ahead    []string
	more     bool
	revision uint64
}

// joinQueue appends an entry to a lock's queue. If locks are suspended after a restore, it waits
// for the suspension to end, unless o.noWait is set.
func (c *Client) joinQueue(ctx context.Context, name string, o lockOptions) (*queueEntry, error) {
	for {
		entry, err := c.joinOnce(ctx, name, o)
		switch {
		case err == nil && entry.lifetime.Err() != nil && !o.noWait: // the response was delayed beyond the TTL
			go entry.leave()
		case err == nil:
			return entry, nil
		case err.Code == convert.Code(kvoncev1.Code_LOCKS_SUSPENDED) && !o.noWait:
			remaining := time.Duration(err.Limit) * time.Millisecond
			c.config.Log.Info("waiting for a lock: locks are suspended after a restore or recovery", "remaining", remaining)
			if c.driver.Sleep(ctx, max(remaining, retryPause)); ctx.Err() != nil {
				err.Cause = grace.ContextError(ctx)
				return nil, err
			}
		default:
			return nil, err
		}
	}
}

func (c *Client) joinOnce(ctx context.Context, name string, o lockOptions) (*queueEntry, *Error) {
	join := &kvoncev1.Op{Kind: &kvoncev1.Op_JoinLock{JoinLock: &kvoncev1.JoinLock{Name: []byte(name), Value: o.value, NoWait: o.noWait}}}
	txn := &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{join}}
	write := c.driver.NewWrite(engine.Command{Op: "lock", Proto: &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: txn}}})
	r, err := write.Run(ctx)
	if err == nil {
		return c.newQueueEntry(name, r), nil
	}
	failure, _ := errors.AsType[*Error](err)
	if failure.Outcome != NotApplied {
		go c.undoJoin(name, &UnknownError{err: failure, write: write})
	}
	failure = withOp("lock", failure)
	failure.Outcome = NotApplied // the key may exist, but the caller does not hold the lock
	return nil, failure
}

func (c *Client) newQueueEntry(name string, joined Result) *queueEntry {
	result := firstOp(joined)
	token := uint64(result.Number)
	e := &queueEntry{owner: c, lifetime: joined.Lifetime.(*engine.Lifetime), name: name, key: queueKey(name, token), token: token,
		more: result.More, revision: token}
	for _, kv := range result.KeyValues {
		e.ahead = append(e.ahead, kv.Key)
	}
	return e
}

// undoJoin cleans up after an attempt to join a queue whose result is unknown, by removing the key
// that the attempt may have created. If the key cannot be determined, it remains until the
// registration ends.
func (c *Client) undoJoin(name string, join *UnknownError) {
	ctx, cancel := context.WithTimeout(c.driver.Context(), c.config.TTL)
	defer cancel()
	r, err := join.Cancel(ctx)
	switch {
	case err == nil:
		c.newQueueEntry(name, r).leave()
	case OutcomeOf(err) != NotApplied:
		join.write.Lifetime().End("the registration was abandoned to clean up after a failed lock request", nil)
	}
}

// remove deletes the entry's key. The delete is never sent to a restored cluster, which has no such
// entry.
func (e *queueEntry) remove(ctx context.Context) (existed bool, err error) {
	deletion := &kvoncev1.Command{Kind: &kvoncev1.Command_Delete{Delete: deleteOf(e.key, nil)}}
	write := e.owner.driver.NewWrite(engine.Command{Op: "unlock", Proto: deletion, Cluster: e.lifetime.ClusterID()})
	r, err := write.Run(ctx)
	return firstOp(r).Deleted > 0, publicError(err)
}

// leave removes the entry when no caller is waiting for the result. If the removal fails, the key
// would block the lock forever, so leave abandons the whole registration. All other locks that
// share the registration are then lost too.
func (e *queueEntry) leave() {
	ctx, cancel := context.WithTimeout(e.owner.driver.Context(), e.owner.config.TTL)
	defer cancel()
	if _, err := e.remove(ctx); err != nil {
		e.lifetime.End("the registration was abandoned because another lock could not be released: "+err.Error(), nil)
	}
}

// whileRegistered returns a context that is also cancelled when the entry's registration is lost.
func (e *queueEntry) whileRegistered(ctx context.Context) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	detach := context.AfterFunc(e.lifetime, func() { cancel(context.Cause(e.lifetime)) })
	return ctx, func() {
		detach()
		cancel(nil)
	}
}
