package client

import (
	"context"
	"slices"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// OpCheckLock fails the whole transaction with [ErrLockLost] unless lockKey identifies the current
// holder of a lock. Get lockKey from [Lock.Key]. Use OpCheckLock to fence a message's transaction;
// the write methods of a [Lock] add this check automatically.
//
// If the check fails in a [Handler]'s transaction, the handler runs again, and the failure does not
// count towards [WithMaxAttempts]. With [WithExternal], a rerun needs an idempotency window.
func OpCheckLock(lockKey string) Op {
	check := &kvoncev1.CheckLock{Key: []byte(lockKey), Explicit: true}
	return Op{pb: &kvoncev1.Op{Kind: &kvoncev1.Op_CheckLock{CheckLock: check}}}
}

// Fenced returns write methods that fail with [ErrLockLost] unless lockKey identifies the current
// holder of a lock when the write is applied. Get lockKey from [Lock.Key]; the lock may belong to
// another client or process. The check counts as one operation of a transaction.
// [Commands.SetSettings] cannot be fenced, so it returns an error.
func (c Commands) Fenced(lockKey string) Commands {
	check := []*kvoncev1.Op{{Kind: &kvoncev1.Op_CheckLock{CheckLock: &kvoncev1.CheckLock{Key: []byte(lockKey)}}}}
	return Commands{checkLabel: c.checkLabel, fenced: true, submit: func(ctx context.Context, cmd engine.Command) (Result, error) {
		txn := convert.Txn(cmd.Proto)
		switch {
		case lockKey == "":
			return Result{}, c.reject(ctx, cmd.Op, invalidField(cmd.Op, "the lock key is empty"))
		case txn == nil:
			invalid := invalidField(cmd.Op, "only key-value writes can be fenced by a lock; use the client instead")
			return Result{}, c.reject(ctx, cmd.Op, invalid)
		}
		cmd.Fences++
		cmd.Proto = &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: &kvoncev1.Txn{
			Compares: txn.Compares, ThenOps: slices.Concat(check, txn.ThenOps), ElseOps: slices.Concat(check, txn.ElseOps)}}}
		return c.submit(ctx, cmd)
	}}
}

// checksLock reports whether the caller's own transaction contains a lock check, possibly for a
// different lock.
func checksLock(txn *kvoncev1.Txn) bool {
	isCheck := func(o *kvoncev1.Op) bool { return o.GetCheckLock() != nil }
	return slices.ContainsFunc(txn.GetThenOps(), isCheck) || slices.ContainsFunc(txn.GetElseOps(), isCheck)
}
