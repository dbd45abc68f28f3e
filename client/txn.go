package client

import (
	"cmp"
	"context"
	"errors"

	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Txn builds an atomic transaction. If all comparisons hold, the Then operations run; otherwise the
// Else operations run. A Txn is not safe for concurrent use and must be committed only once.
type Txn struct {
	commands Commands
	txn      kvoncev1.Txn
	// invalid is the first error from building an operation, or nil.
	invalid error
}

// Txn returns an empty transaction.
func (c Commands) Txn() *Txn { return &Txn{commands: c} }

// If adds comparisons. A transaction without comparisons runs its Then operations.
func (t *Txn) If(compares ...Cmp) *Txn {
	for _, c := range compares {
		t.txn.Compares = append(t.txn.Compares, c.pb)
	}
	return t
}

// Then adds operations that run if all comparisons hold.
func (t *Txn) Then(ops ...Op) *Txn {
	t.txn.ThenOps = t.append(t.txn.ThenOps, ops)
	return t
}

// Else adds operations that run if any comparison fails.
func (t *Txn) Else(ops ...Op) *Txn {
	t.txn.ElseOps = t.append(t.txn.ElseOps, ops)
	return t
}

// Merge adds the comparisons and operations of a transaction in protobuf form.
func (t *Txn) Merge(more *kvoncev1.Txn) *Txn {
	proto.Merge(&t.txn, more)
	return t
}

var errEmptyOp = errors.New("an operation is empty; create it with a function such as OpPut")

func (t *Txn) append(list []*kvoncev1.Op, ops []Op) []*kvoncev1.Op {
	for _, o := range ops {
		if o == (Op{}) { // A node could not tell it from an operation of a later version.
			o.invalid = errEmptyOp
		}
		list, t.invalid = append(list, o.pb), cmp.Or(t.invalid, o.invalid)
	}
	return list
}

// Commit runs the transaction. A failed comparison is not an error: Succeeded in the result reports
// which branch ran. If any operation fails, the whole transaction has no effect.
func (t *Txn) Commit(ctx context.Context) (TxnResult, error) {
	return t.submit(ctx, engine.Command{Op: "txn"})
}

// submit runs the transaction as a command.
func (t *Txn) submit(ctx context.Context, c engine.Command) (Result, error) {
	if t.invalid != nil {
		return Result{}, t.commands.reject(ctx, c.Op, invalidField(c.Op, t.invalid.Error()))
	}
	c.Proto = &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: &t.txn}}
	return t.commands.submit(ctx, c)
}

// message returns the transaction of an inbox call in protobuf form, or nil if there is none.
func (t *Txn) message(op string) (*kvoncev1.Txn, error) {
	switch {
	case t == nil:
		return nil, nil
	case t.invalid != nil:
		return nil, invalidField(op, t.invalid.Error())
	case t.commands.fenced:
		return nil, invalidField(op, "a message's transaction cannot come from a Lock or from Fenced; "+
			"use the client's Txn, and add OpCheckLock to both branches")
	case engine.HasEphemeralOp(t.txn.ThenOps) || engine.HasEphemeralOp(t.txn.ElseOps):
		return nil, invalidField(op, "a message's transaction cannot write an ephemeral key, because a duplicate would not restore it")
	}
	return &t.txn, nil
}

// Op is one operation of a transaction.
type Op struct {
	pb      *kvoncev1.Op
	invalid error
}

// OpPut sets the value of a key.
func OpPut(key string, value []byte, options ...PutOption) Op {
	p, err := putOf(key, value, options)
	return Op{p.op(), err}
}

// OpDelete removes a key.
func OpDelete(key string, options ...DeleteOption) Op {
	return Op{pb: &kvoncev1.Op{Kind: &kvoncev1.Op_Delete{Delete: deleteOf(key, options)}}}
}

// OpDeleteRange removes the keys in [start, end). An empty end means no upper bound.
func OpDeleteRange(start, end string) Op {
	d := &kvoncev1.DeleteRange{Start: []byte(start), End: []byte(end)}
	return Op{pb: &kvoncev1.Op{Kind: &kvoncev1.Op_DeleteRange{DeleteRange: d}}}
}

// OpIncrement adds delta to a decimal integer value.
func OpIncrement(key string, delta int64) Op {
	return Op{pb: &kvoncev1.Op{Kind: &kvoncev1.Op_Increment{Increment: &kvoncev1.Increment{Key: []byte(key), Delta: delta}}}}
}

// OpIncrementWithMin is like [OpIncrement], but fails the whole transaction with [ErrBelowMin] if
// the result would be less than minimum.
func OpIncrementWithMin(key string, delta, minimum int64) Op {
	i := &kvoncev1.IncrementWithMin{Key: []byte(key), Delta: delta, Min: minimum}
	return Op{pb: &kvoncev1.Op{Kind: &kvoncev1.Op_IncrementWithMin{IncrementWithMin: i}}}
}

// OpAppend appends suffix to a value.
func OpAppend(key string, suffix []byte) Op {
	return Op{pb: &kvoncev1.Op{Kind: &kvoncev1.Op_Append{Append: &kvoncev1.Append{Key: []byte(key), Suffix: suffix}}}}
}

// OpGet reads a key into the Previous field of its [OpResult].
func OpGet(key string) Op {
	return Op{pb: &kvoncev1.Op{Kind: &kvoncev1.Op_Get{Get: &kvoncev1.Get{Key: []byte(key)}}}}
}

// OpRange reads up to limit keys in [start, end) into the KeyValues field of its [OpResult]. An
// empty end means no upper bound. A limit of 0 uses the cluster's page size.
func OpRange(start, end string, limit uint64) Op {
	r := &kvoncev1.Range{Start: []byte(start), End: []byte(end), Limit: limit}
	return Op{pb: &kvoncev1.Op{Kind: &kvoncev1.Op_Range{Range: r}}}
}

// Cmp is a condition for [Txn.If] or [Commands.CompareAndSwap].
type Cmp struct{ pb *kvoncev1.Compare }

// Exists requires that a key exists.
func Exists(key string) Cmp { return existence(key, true) }

// Absent requires that a key does not exist.
func Absent(key string) Cmp { return existence(key, false) }

func existence(key string, exists bool) Cmp {
	return Cmp{&kvoncev1.Compare{Key: []byte(key), Relation: kvoncev1.Compare_EQUAL, Target: &kvoncev1.Compare_Exists{Exists: exists}}}
}

// ValueCmp compares a key's value bytewise, so "5" is greater than "10"; use [Number] for integers.
// A missing key satisfies only NotEquals.
type ValueCmp struct{ key string }

// Value starts a bytewise comparison of a key's value.
func Value(key string) ValueCmp { return ValueCmp{key} }

// Equals requires that the value is v.
func (c ValueCmp) Equals(v []byte) Cmp { return c.is(kvoncev1.Compare_EQUAL, v) }

// NotEquals requires that the value is not v.
func (c ValueCmp) NotEquals(v []byte) Cmp { return c.is(kvoncev1.Compare_NOT_EQUAL, v) }

// Less requires that the value sorts before v.
func (c ValueCmp) Less(v []byte) Cmp { return c.is(kvoncev1.Compare_LESS, v) }

// Greater requires that the value sorts after v.
func (c ValueCmp) Greater(v []byte) Cmp { return c.is(kvoncev1.Compare_GREATER, v) }

// LessOrEqual requires that the value is v or sorts before it.
func (c ValueCmp) LessOrEqual(v []byte) Cmp { return c.is(kvoncev1.Compare_LESS_OR_EQUAL, v) }

// GreaterOrEqual requires that the value is v or sorts after it.
func (c ValueCmp) GreaterOrEqual(v []byte) Cmp { return c.is(kvoncev1.Compare_GREATER_OR_EQUAL, v) }

func (c ValueCmp) is(r kvoncev1.Compare_Relation, v []byte) Cmp {
	return Cmp{&kvoncev1.Compare{Key: []byte(c.key), Relation: r, Target: &kvoncev1.Compare_Value{Value: v}}}
}

// IntegerCmp compares a key's value as a 64-bit decimal integer. A missing key is treated as 0. A
// non-numeric value fails the transaction with [ErrNotANumber], regardless of other comparisons.
type IntegerCmp struct{ key string }

// Number starts a numeric comparison of a key's value.
func Number(key string) IntegerCmp { return IntegerCmp{key} }

// Equals requires that the number is n.
func (c IntegerCmp) Equals(n int64) Cmp { return c.is(kvoncev1.Compare_EQUAL, n) }

// NotEquals requires that the number is not n.
func (c IntegerCmp) NotEquals(n int64) Cmp { return c.is(kvoncev1.Compare_NOT_EQUAL, n) }

// Less requires that the number is less than n.
func (c IntegerCmp) Less(n int64) Cmp { return c.is(kvoncev1.Compare_LESS, n) }

// Greater requires that the number is greater than n.
func (c IntegerCmp) Greater(n int64) Cmp { return c.is(kvoncev1.Compare_GREATER, n) }

// LessOrEqual requires that the number is at most n.
func (c IntegerCmp) LessOrEqual(n int64) Cmp { return c.is(kvoncev1.Compare_LESS_OR_EQUAL, n) }

// GreaterOrEqual requires that the number is at least n.
func (c IntegerCmp) GreaterOrEqual(n int64) Cmp { return c.is(kvoncev1.Compare_GREATER_OR_EQUAL, n) }

func (c IntegerCmp) is(r kvoncev1.Compare_Relation, n int64) Cmp {
	return Cmp{&kvoncev1.Compare{Key: []byte(c.key), Relation: r, Target: &kvoncev1.Compare_Number{Number: n}}}
}

// NumberCmp compares a key's version, creation revision or modification revision. All three are 0
// for a missing key.
type NumberCmp struct {
	key string
	set func(*kvoncev1.Compare, uint64)
}

// Version starts a comparison of a key's version. See [KeyValue].
func Version(key string) NumberCmp {
	return NumberCmp{key, func(c *kvoncev1.Compare, n uint64) { c.Target = &kvoncev1.Compare_Version{Version: n} }}
}

// ModRevision starts a comparison of the revision at which a key last changed.
func ModRevision(key string) NumberCmp {
	return NumberCmp{key, func(c *kvoncev1.Compare, n uint64) { c.Target = &kvoncev1.Compare_ModRevision{ModRevision: n} }}
}

// CreateRevision starts a comparison of the revision at which a key was created.
func CreateRevision(key string) NumberCmp {
	return NumberCmp{key, func(c *kvoncev1.Compare, n uint64) { c.Target = &kvoncev1.Compare_CreateRevision{CreateRevision: n} }}
}

// Equals requires that the number is n.
func (c NumberCmp) Equals(n uint64) Cmp { return c.is(kvoncev1.Compare_EQUAL, n) }

// NotEquals requires that the number is not n.
func (c NumberCmp) NotEquals(n uint64) Cmp { return c.is(kvoncev1.Compare_NOT_EQUAL, n) }

// Less requires that the number is less than n.
func (c NumberCmp) Less(n uint64) Cmp { return c.is(kvoncev1.Compare_LESS, n) }

// Greater requires that the number is greater than n.
func (c NumberCmp) Greater(n uint64) Cmp { return c.is(kvoncev1.Compare_GREATER, n) }

// LessOrEqual requires that the number is at most n.
func (c NumberCmp) LessOrEqual(n uint64) Cmp { return c.is(kvoncev1.Compare_LESS_OR_EQUAL, n) }

// GreaterOrEqual requires that the number is at least n.
func (c NumberCmp) GreaterOrEqual(n uint64) Cmp { return c.is(kvoncev1.Compare_GREATER_OR_EQUAL, n) }

func (c NumberCmp) is(r kvoncev1.Compare_Relation, n uint64) Cmp {
	pb := &kvoncev1.Compare{Key: []byte(c.key), Relation: r}
	c.set(pb, n)
	return Cmp{pb}
}
