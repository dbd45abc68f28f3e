package client

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Commands provides the write methods. They are exactly-once on a [Client] and at-most-once on
// [Unregistered]. They have no timeout other than the context's deadline. A nil error means that
// the write was applied once. After an error, check [OutcomeOf] before repeating the write.
type Commands struct {
	// submit sends a command. On a Client, it is Client.write. Unregistered, Labeled, Fenced and a
	// Lock each set their own.
	submit func(context.Context, engine.Command) (Result, error)
	// checkLabel fails if an earlier write may have used the label. It is nil without a label.
	checkLabel func(ctx context.Context, op string) error
	// fenced is true if submit adds a lock check.
	fenced bool
}

// PutResult is the result of [Commands.Put] and [Commands.CompareAndSwap].
type PutResult struct {
	Meta
	Previous *KeyValue // with ReturnPrevious, the replaced key, if any
	// Lifetime is set for an ephemeral key, and is cancelled when the key is lost. See [Ephemeral].
	Lifetime context.Context
}

// DeleteResult is the result of deleting a key, a range or a prefix.
type DeleteResult struct {
	Meta
	Deleted  uint64    // the number of keys deleted
	Previous *KeyValue // for Delete with ReturnPrevious, the deleted key, if any
}

// IncrementResult is the result of [Commands.Increment] and [Commands.IncrementWithMin].
type IncrementResult struct {
	Meta
	// Value is the key's value after the increment.
	Value int64
}

// AppendResult is the result of [Commands.Append].
type AppendResult struct {
	Meta
	// Length is the length of the value after the append, in bytes.
	Length uint64
}

// PutOption configures a put. See [TTL], [KeepTTL], [Ephemeral] and [ReturnPrevious].
type PutOption interface{ applyPut(*putRequest) error }

type putRequest struct {
	*kvoncev1.Put
	ephemeral, keepTTL bool
}

// DeleteOption configures a delete. See [ReturnPrevious].
type DeleteOption interface{ applyDelete(*kvoncev1.Delete) }

// PreviousOption is both a [PutOption] and a [DeleteOption].
type PreviousOption struct{}

func (PreviousOption) applyPut(p *putRequest) error   { p.ReturnPrevious = true; return nil }
func (PreviousOption) applyDelete(d *kvoncev1.Delete) { d.ReturnPrevious = true }

// ReturnPrevious makes a put or delete return the key's previous value and metadata.
func ReturnPrevious() PreviousOption { return PreviousOption{} }

type ttlOption time.Duration

func (o ttlOption) applyPut(p *putRequest) (err error) {
	p.TtlMs, err = milliseconds("TTL", time.Duration(o))
	return err
}

// TTL makes the key expire after d of cluster time, rounded up to a millisecond. Cluster time
// pauses during outages and never runs faster than real time, so d is a lower bound. A put without
// a TTL, or with 0, removes any expiry; increments, appends and [KeepTTL] preserve it. d must not be
// negative.
func TTL(d time.Duration) PutOption { return ttlOption(d) }

// milliseconds converts d to milliseconds. It rounds up, because a short duration must not become
// 0, which means no limit. For the same reason, it rejects a negative duration. The first argument
// is the name of the value, for use in the error message.
func milliseconds(what string, d time.Duration) (uint64, error) {
	if d < 0 {
		return 0, fmt.Errorf("invalid %s %v: must not be negative", what, d)
	}
	return uint64((d + time.Millisecond - 1) / time.Millisecond), nil
}

// Put sets the value of a key.
func (c Commands) Put(ctx context.Context, key string, value []byte, options ...PutOption) (PutResult, error) {
	p, err := putOf(key, value, options)
	if err != nil {
		return PutResult{}, c.reject(ctx, "put", invalidField("put", err.Error()))
	}
	cmd := &kvoncev1.Command{Kind: &kvoncev1.Command_Put{Put: p.Put}}
	if p.ephemeral {
		cmd.Kind = &kvoncev1.Command_PutEphemeral{PutEphemeral: p.Put}
	} else if p.keepTTL {
		cmd.Kind = &kvoncev1.Command_Txn{Txn: &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{p.op()}}}
	}
	r, err := c.submitForKey(ctx, "put", key, cmd)
	return PutResult{r.Meta, firstOp(r).Previous, r.Lifetime}, err
}

func putOf(key string, value []byte, options []PutOption) (p putRequest, err error) {
	p.Put = &kvoncev1.Put{Key: []byte(key), Value: value}
	for _, o := range options {
		err = cmp.Or(err, o.applyPut(&p))
	}
	if p.ephemeral && p.TtlMs > 0 {
		err = errEphemeralTTL
	}
	if p.keepTTL && (p.ephemeral || p.TtlMs > 0) {
		err = errKeepTTLCombined
	}
	return p, err
}

func (p putRequest) op() *kvoncev1.Op {
	switch {
	case p.ephemeral:
		return &kvoncev1.Op{Kind: &kvoncev1.Op_PutEphemeral{PutEphemeral: p.Put}}
	case p.keepTTL:
		return &kvoncev1.Op{Kind: &kvoncev1.Op_PutKeepTtl{PutKeepTtl: p.Put}}
	}
	return &kvoncev1.Op{Kind: &kvoncev1.Op_Put{Put: p.Put}}
}

// Delete removes a key. If the key does not exist, it succeeds with Deleted set to 0.
func (c Commands) Delete(ctx context.Context, key string, options ...DeleteOption) (DeleteResult, error) {
	r, err := c.submitForKey(ctx, "delete", key, &kvoncev1.Command{Kind: &kvoncev1.Command_Delete{Delete: deleteOf(key, options)}})
	return DeleteResult{r.Meta, firstOp(r).Deleted, firstOp(r).Previous}, err
}

func deleteOf(key string, options []DeleteOption) *kvoncev1.Delete {
	d := &kvoncev1.Delete{Key: []byte(key)}
	for _, o := range options {
		o.applyDelete(d)
	}
	return d
}

// DeleteRange atomically removes the keys in [start, end). An empty end means no upper bound.
func (c Commands) DeleteRange(ctx context.Context, start, end string) (DeleteResult, error) {
	d := &kvoncev1.DeleteRange{Start: []byte(start), End: []byte(end)}
	r, err := c.submit(ctx, engine.Command{Op: "delete range", Proto: &kvoncev1.Command{Kind: &kvoncev1.Command_DeleteRange{DeleteRange: d}}})
	return DeleteResult{Meta: r.Meta, Deleted: firstOp(r).Deleted}, err
}

// DeletePrefix atomically removes the keys that start with prefix, which must not be empty. To
// delete all keys, use [Commands.DeleteRange].
func (c Commands) DeletePrefix(ctx context.Context, prefix string) (DeleteResult, error) {
	if prefix == "" {
		return DeleteResult{}, c.reject(ctx, "delete prefix", keyEmpty("delete prefix"))
	}
	return c.DeleteRange(ctx, prefix, PrefixEnd(prefix))
}

// Increment adds delta to a decimal integer value and returns the result. A missing key is treated
// as 0. The key's TTL is preserved.
func (c Commands) Increment(ctx context.Context, key string, delta int64) (IncrementResult, error) {
	i := &kvoncev1.Increment{Key: []byte(key), Delta: delta}
	r, err := c.submitForKey(ctx, "increment", key, &kvoncev1.Command{Kind: &kvoncev1.Command_Increment{Increment: i}})
	return IncrementResult{r.Meta, firstOp(r).Number}, err
}

// IncrementWithMin is like [Commands.Increment], but changes nothing and returns [ErrBelowMin] if
// the result would be less than minimum.
//
//	c.IncrementWithMin(ctx, "stock", -3, 0) // take 3 only if at least 3 are in stock
func (c Commands) IncrementWithMin(ctx context.Context, key string, delta, minimum int64) (IncrementResult, error) {
	i := &kvoncev1.IncrementWithMin{Key: []byte(key), Delta: delta, Min: minimum}
	r, err := c.submitForKey(ctx, "increment", key, &kvoncev1.Command{Kind: &kvoncev1.Command_IncrementWithMin{IncrementWithMin: i}})
	return IncrementResult{r.Meta, firstOp(r).Number}, err
}

// Append appends suffix to a value. A missing key is treated as empty. The key's TTL is preserved.
func (c Commands) Append(ctx context.Context, key string, suffix []byte) (AppendResult, error) {
	a := &kvoncev1.Append{Key: []byte(key), Suffix: suffix}
	r, err := c.submitForKey(ctx, "append", key, &kvoncev1.Command{Kind: &kvoncev1.Command_Append{Append: a}})
	return AppendResult{r.Meta, firstOp(r).Length}, err
}

// CompareAndSwap atomically sets the condition's key to value if the condition holds. Otherwise it
// returns [ErrCompareFailed] with outcome [NotApplied].
//
//	c.CompareAndSwap(ctx, client.Value("k").Equals(old), value)
//	c.CompareAndSwap(ctx, client.Absent("k"), value)
func (c Commands) CompareAndSwap(ctx context.Context, condition Cmp, value []byte, options ...PutOption) (PutResult, error) {
	key := string(condition.pb.GetKey())
	r, err := c.Txn().If(condition).Then(OpPut(key, value, options...)).submit(ctx, engine.Command{Op: "compare and swap", Conditional: true})
	return PutResult{r.Meta, firstOp(r).Previous, r.Lifetime}, err
}

// SetSettings atomically changes the named replicated settings.
func (c Commands) SetSettings(ctx context.Context, settings map[string]uint64) (Meta, error) {
	s := &kvoncev1.SetSettings{}
	for name, value := range settings {
		s.Settings = append(s.Settings, &kvoncev1.SetSettings_Setting{Name: name, Value: value})
	}
	sortSettings(s.Settings) // map iteration order must not affect the command
	r, err := c.submit(ctx, engine.Command{Op: "set settings", Proto: &kvoncev1.Command{Kind: &kvoncev1.Command_SetSettings{SetSettings: s}}})
	return r.Meta, err
}

// submitForKey submits a single-key command, after checking that the key is not empty.
func (c Commands) submitForKey(ctx context.Context, op, key string, cmd *kvoncev1.Command) (Result, error) {
	if key == "" {
		return Result{}, c.reject(ctx, op, keyEmpty(op))
	}
	return c.submit(ctx, engine.Command{Op: op, Proto: cmd})
}

func keyEmpty(op string) error {
	return &Error{Op: op, Code: convert.Code(kvoncev1.Code_KEY_EMPTY), Outcome: NotApplied, Message: "the key is empty"}
}

// firstOp returns the result of the first operation, or the zero value if there is none.
func firstOp(r Result) OpResult {
	if len(r.Ops) == 0 {
		return OpResult{}
	}
	return r.Ops[0]
}

func sortSettings(s []*kvoncev1.SetSettings_Setting) {
	slices.SortFunc(s, func(a, b *kvoncev1.SetSettings_Setting) int { return cmp.Compare(a.GetName(), b.GetName()) })
}
