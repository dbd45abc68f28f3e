package replica

import (
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/fairqueue"
)

// Proposal is an item to append to the log, together with the waiter for its result.
type Proposal = fairqueue.Proposal

// Waiter is the party that waits for the result of a proposal.
type Waiter = fairqueue.Waiter

// ReplyFunc is a [Waiter] that has nothing to recheck.
type ReplyFunc func(fsm.Result, error)

// Recheck implements [Waiter].
func (ReplyFunc) Recheck() error { return nil }

// Reply implements [Waiter].
func (f ReplyFunc) Reply(result fsm.Result, err error) { f(result, err) }

// IgnoreResult is the [Waiter] of a proposal whose result is not needed.
type IgnoreResult struct{}

// Recheck implements [Waiter].
func (IgnoreResult) Recheck() error { return nil }

// Reply implements [Waiter].
func (IgnoreResult) Reply(fsm.Result, error) {}
