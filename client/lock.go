package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Bounds of [LockTTL]. The cluster's setting client_ttl_min_ms, 5 s by default, applies too.
const (
	MinLockTTL     = time.Second
	DefaultLockTTL = 10 * time.Second
	MaxLockTTL     = time.Minute
)

var (
	codeLockLost = convert.Code(kvoncev1.Code_LOCK_LOST)
	codeLockHeld = convert.Code(kvoncev1.Code_LOCK_HELD)
)

// LockOption configures a lock.
type LockOption func(*lockOptions)

type lockOptions struct {
	ttl    time.Duration
	value  []byte
	noWait bool
}

// LockTTL sets how long a crashed or unreachable holder blocks the lock. The default is
// [DefaultLockTTL]. The client renews the lock automatically, every sixth of the TTL. It gives the
// lock up when 90% of the TTL has passed since it sent the last successful renewal.
func LockTTL(d time.Duration) LockOption { return func(o *lockOptions) { o.ttl = d } }

// LockValue stores a value with the lock, such as the holder's address. See [Election.Leader].
func LockValue(value []byte) LockOption { return func(o *lockOptions) { o.value = value } }

// Lock is a distributed lock that the client has acquired. It is safe for concurrent use.
//
// Its write methods are fenced: the cluster applies a write only if the lock is still held at that
// point in the log, and otherwise returns [ErrLockLost]. See [Commands.Fenced].
type Lock struct {
	Commands // Put, Increment, Delete, Txn and the other writes, fenced by the lock

	entry    *queueEntry
	ctx      lockContext
	cancel   context.CancelCauseFunc
	verified verification
	released atomic.Bool
}

// lockContext is a lock's context. Its Err and Done methods check the lock's deadlines before they
// call the embedded context.
type lockContext struct {
	context.Context
	lock *Lock
}

// Err implements [context.Context].
func (c lockContext) Err() error {
	c.lock.check()
	return c.Context.Err()
}

// Done implements [context.Context].
func (c lockContext) Done() <-chan struct{} {
	c.lock.check()
	return c.Context.Done()
}

// Lock acquires the named lock. Callers get it in the order in which they joined its queue. It is
// not reentrant. ctx limits only the wait: the lock is held until [Lock.Unlock] or [Client.Close].
//
// After an error the lock is not held, and the client leaves the queue in the background. The error
// matches [ErrLockHeld] if ctx was done while waiting in the queue, and [ErrLockLost] if the place
// in the queue was lost, for example in an outage longer than the TTL. After a restore, Lock waits
// until the cluster grants locks again.
//
// Locks require permission to read and write the keys with prefix name + "#".
func (c *Client) Lock(ctx context.Context, name string, options ...LockOption) (*Lock, error) {
	return c.acquire(ctx, name, lockOptions{ttl: DefaultLockTTL}, options)
}

// TryLock is like [Client.Lock], but does not wait: it returns [ErrLockHeld] if the lock is held,
// and [ErrLocksSuspended] shortly after a restore.
func (c *Client) TryLock(ctx context.Context, name string, options ...LockOption) (*Lock, error) {
	return c.acquire(ctx, name, lockOptions{ttl: DefaultLockTTL, noWait: true}, options)
}

func (c *Client) acquire(ctx context.Context, name string, o lockOptions, options []LockOption) (*Lock, error) {
	for _, apply := range options {
		apply(&o)
	}
	if err := o.check(name); err != nil {
		return nil, err
	}
	owner, done := c.borrowLockClient(o.ttl)
	if owner == nil {
		return nil, &Error{Op: "lock", Code: CodeClosed, Outcome: NotApplied}
	}
	entry, err := owner.joinQueue(ctx, name, o)
	if err == nil {
		err = entry.awaitTurn(ctx)
	}
	if err != nil {
		done()
		return nil, err
	}
	return c.newLock(entry, done), nil
}

func (o *lockOptions) check(name string) error {
	switch {
	case name == "":
		return lockNameEmpty("lock")
	case o.ttl < MinLockTTL || o.ttl > MaxLockTTL:
		return invalidField("lock", fmt.Sprintf("invalid lock TTL %v: must be between %v and %v", o.ttl, MinLockTTL, MaxLockTTL))
	}
	return nil
}

func lockNameEmpty(op string) error {
	return &Error{Op: op, Code: convert.Code(kvoncev1.Code_KEY_EMPTY), Outcome: NotApplied, Message: "the name is empty"}
}

// newLock returns a Lock for an entry that has reached the front of its queue. The done callback
// runs when the lock is no longer held.
func (c *Client) newLock(entry *queueEntry, done func()) *Lock {
	l := &Lock{entry: entry}
	l.ctx.lock, l.verified.deadline = l, time.Now().Add(l.ttl())
	l.ctx.Context, l.cancel = context.WithCancelCause(entry.lifetime)
	fenced := c.Fenced(entry.key)
	l.fenced = true
	l.submit = func(ctx context.Context, cmd engine.Command) (Result, error) {
		r, err := fenced.submit(ctx, cmd)
		if e, ok := err.(*Error); ok && e.Code == codeLockLost && !checksLock(cmd.Proto.GetTxn()) {
			l.cancel(keyDeleted())
		}
		return r, err
	}
	monitor := time.AfterFunc(monitorDelay, l.monitor)
	context.AfterFunc(l.ctx.Context, func() {
		monitor.Stop()
		done()
	})
	return l
}

func keyDeleted() *Error {
	return &Error{Code: codeLockLost, Outcome: NotApplied, Message: "the lock's key was deleted"}
}

// Token returns the fencing token, which is greater than that of every earlier holder of the lock.
// Pass it to other systems so that they can reject a holder that has been superseded.
func (l *Lock) Token() uint64 { return l.entry.token }

// Key returns the key that represents this holder. Deleting it releases the lock.
func (l *Lock) Key() string { return l.entry.key }

// Context returns a context that is cancelled when the lock is unlocked or lost. If the lock is
// lost, the [context.Cause] matches [ErrLockLost].
//
// The context is cancelled before the lock can expire, provided that the leader's clock runs at
// most 10% faster than this machine's. Its Err and Done methods read the clock, so they are
// accurate even immediately after a process pause. A forced release is reported only after it has
// happened. A holder that cannot read its key for one TTL, for example because its permission was
// removed, cannot detect a forced release, and therefore gives the lock up.
func (l *Lock) Context() context.Context { return l.ctx }

// ValidUntil returns the time at which [Lock.Context] will be cancelled, unless the lock is renewed
// first.
func (l *Lock) ValidUntil() time.Time {
	deadline, now := l.entry.lifetime.ValidUntil(), time.Now()
	if byWallClock := deadline.Sub(now.Round(0)); byWallClock < deadline.Sub(now) { // the machine has slept
		deadline = now.Add(byWallClock)
	}
	if verified, _ := l.verified.state(); verified.Before(deadline) {
		return verified
	}
	return deadline
}

// Unlock cancels the lock's context and releases the lock. It returns [ErrLockLost] if the lock was
// already lost. If Unlock returns an error, the release continues in the background, even if ctx is
// already done, so there is no need to retry. Further calls do nothing and return nil.
func (l *Lock) Unlock(ctx context.Context) error {
	if l.released.Swap(true) {
		return nil
	}
	l.check()
	l.cancel(nil)
	if lost, ok := errors.AsType[*Error](context.Cause(l.ctx)); ok {
		go l.entry.leave()
		return withOp("unlock", lost)
	}
	ctx, stop := l.entry.whileRegistered(ctx)
	defer stop()
	existed, err := l.entry.remove(ctx)
	switch {
	case err != nil:
		go l.entry.leave()
		return err
	case !existed:
		return withOp("unlock", keyDeleted())
	}
	return nil
}

// withOp returns a copy of a shared error, with its Op field set to op.
func withOp(op string, shared *Error) *Error {
	err := *shared
	err.Op = op
	return &err
}
