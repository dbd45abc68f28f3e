package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/supervise"
	"github.com/kvonce/kvonce/internal/cli/watchdog"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// lockRun is one invocation of kvclient lock.
type lockRun struct {
	app           *app
	name, value   string
	args          []string
	ttl, wait     time.Duration
	noWait, quiet bool

	lock *client.Lock
	// abandoned is true if some processes outlived the command. The lock is then left to expire
	// instead of being released.
	abandoned bool
}

func (r *lockRun) run(ctx context.Context) error {
	surviveClosedPipes()
	c, err := r.app.open(ctx, holderName("lock"))
	if err != nil {
		return err
	}
	defer func() {
		if !r.abandoned {
			r.app.closeBriefly(c)
		}
	}()
	if r.lock, err = r.acquire(ctx, c); err != nil {
		return r.notAcquired(ctx, err)
	}
	env := []string{"KVONCE_LOCK_TOKEN=" + number(r.lock.Token()), "KVONCE_LOCK_KEY=" + r.lock.Key()}
	return runSupervised(ctx, r, r.args, env, r.finish)
}

// acquire acquires the lock. It calls TryLock before it starts waiting, so that --timeout detects
// an unavailable cluster.
func (r *lockRun) acquire(ctx context.Context, c *client.Client) (*client.Lock, error) {
	options := []client.LockOption{client.LockTTL(r.ttl), client.LockValue([]byte(r.value))}
	if r.wait > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.wait)
		defer cancel()
	}
	starting := watchdog.New(ctx, r.app.timeout)
	defer starting.End()
	lock, err := c.TryLock(starting, r.name, options...)
	switch {
	case r.noWait:
		return lock, err
	case errors.Is(err, client.ErrLocksSuspended):
		r.app.hint("waiting: the cluster was restored, and grants no locks for up to %v", client.MaxLockTTL)
	case !errors.Is(err, client.ErrLockHeld):
		return lock, err
	case !r.quiet:
		r.app.hint("waiting for lock %s", quoted(r.name))
	}
	return c.Lock(ctx, r.name, options...)
}

func (r *lockRun) notAcquired(ctx context.Context, err error) error {
	e, ok := errors.AsType[*client.Error](err)
	switch {
	case !ok:
	case ctx.Err() != nil:
		return &exitError{error: err, code: exitInterrupted, silent: true}
	case errors.Is(e, client.ErrLockHeld):
		if r.wait > 0 {
			e.Message, e.Cause = fmt.Sprintf("the lock was not free within --wait %v", r.wait), nil
		}
		return &exitError{error: e, code: exitCode(e), silent: r.quiet}
	case errors.Is(e, client.ErrLockLost):
		e.Message = "the command was not started, because the place in the queue was lost: " + e.Message
	case e.Code == client.Code(kvoncev1.Code_INVALID.String()):
		e.Message += "; check --ttl"
	}
	return err
}

func (r *lockRun) grace() time.Duration { return min(r.ttl/6, maxGrace) }

// deadline returns the time at which the lock expires. It reads the supervisor's clock before it
// computes the remaining time, so that a pause between the two steps can only make the deadline
// earlier.
func (r *lockRun) deadline() supervise.Instant {
	now := supervise.Now()
	left := time.Until(r.lock.ValidUntil())
	if r.lock.Context().Err() != nil {
		return now
	}
	return now.Add(left)
}

// renewUntilDone forwards the lock's deadline to the command. It does not need to renew the lock,
// because the client does that.
func (r *lockRun) renewUntilDone(ctx context.Context, cmd *supervise.Command) error {
	for ticks := time.Tick(r.ttl / 30); ; {
		select {
		case <-ticks:
			cmd.SetDeadline(r.deadline())
		case <-r.lock.Context().Done():
			cmd.SetDeadline(supervise.Now())
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

// finish releases the lock, unless some of the command's processes are still running. It returns
// the error that kvclient should exit with.
func (r *lockRun) finish(result supervise.Result) error {
	if r.abandoned = len(result.Survivors) > 0; r.abandoned {
		return failure("lock", client.CodeHandlerFailed, client.Unknown,
			"the command %s, and processes %v could not be killed; stop them before the lock expires", result.Failure, result.Survivors)
	}
	lost := r.unlock()
	switch {
	case result.Expired && lost == "":
		return lockLost("the command was stopped because the lock could not be renewed in time")
	case result.Expired:
		return lockLost("the command was stopped because the lock was lost: " + lost)
	case result.NotStarted:
		return &exitError{error: failure("lock", client.CodeHandlerFailed, client.NotApplied, "the command %s", result.Failure), code: result.Code}
	case result.Failure != "":
		return &exitError{error: failure("lock", client.CodeHandlerFailed, client.Unknown, "the command %s", result.Failure), code: result.Code}
	case lost != "":
		return lockLost("the command succeeded, but the lock was lost before it was released: " + lost)
	}
	return nil
}

// unlock releases the lock. It returns the reason that the lock was lost, or "" if the lock was
// held to the end.
func (r *lockRun) unlock() (lost string) {
	ctx, cancel := context.WithTimeout(context.Background(), r.app.timeout)
	defer cancel()
	e, failed := errors.AsType[*client.Error](r.lock.Unlock(ctx))
	switch {
	case !failed:
	case e.Code == codeLockLost:
		return e.Message
	default:
		r.app.hint("the lock may stay held for up to %v: %v", r.ttl, e)
	}
	return ""
}

var codeLockLost = client.Code(kvoncev1.Code_LOCK_LOST.String())

func lockLost(message string) error {
	return failure("lock", codeLockLost, client.Unknown, "%s", message)
}
