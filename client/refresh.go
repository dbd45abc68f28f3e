package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// refreshLevel is the feature level that adds [KeepTTL] and [Commands.Refresh].
const refreshLevel = 7

var errKeepTTLCombined = errors.New("KeepTTL cannot be combined with TTL or Ephemeral")

type keepTTLOption struct{}

func (keepTTLOption) applyPut(p *putRequest) error { p.keepTTL = true; return nil }

// KeepTTL makes a put leave the key's expiry and owner as they are. If the key is missing or has
// expired, the put and its whole transaction fail with [ErrNotFound] and outcome [NotApplied].
// It requires feature level 7, and cannot be combined with [TTL] or [Ephemeral].
func KeepTTL() PutOption { return keepTTLOption{} }

// Refresh makes a key expire after ttl from now, even if that is sooner than before or the key had
// no expiry. It returns [ErrNotFound] with outcome [NotApplied] if the key is missing or has expired.
//
// The value, the version and all revisions stay, and no watcher gets an event, so a watcher's copy
// of the TTL goes stale. Refresh requires feature level 7 and a positive ttl. Ephemeral keys and the
// keys of locks cannot be refreshed.
//
// Refresh does not check who created the key. If processes compete for it, use [Client.Lock], or
// [OpRefresh] in a transaction that compares the key's [CreateRevision].
func (c Commands) Refresh(ctx context.Context, key string, ttl time.Duration) (Meta, error) {
	if key == "" {
		return Meta{}, keyEmpty("refresh")
	}
	r, err := c.Txn().Then(OpRefresh(key, ttl)).submit(ctx, command{op: "refresh", refreshes: true})
	return r.Meta, err
}

// OpRefresh is like [Commands.Refresh], but a missing key does not fail the transaction. The Number
// field of its [OpResult] is 1 if the key was refreshed, and 0 if it is missing or has expired.
func OpRefresh(key string, ttl time.Duration) Op {
	ms, err := milliseconds("TTL", ttl)
	if ttl <= 0 {
		err = fmt.Errorf("invalid TTL %v: must be positive for a refresh", ttl)
	}
	return Op{&kvoncev1.Op{Kind: &kvoncev1.Op_Refresh{Refresh: &kvoncev1.Refresh{Key: []byte(key), TtlMs: ms}}}, err}
}

// explainUnknownOp adds upgrade advice to the error of a node that predates refreshLevel.
func explainUnknownOp(e *Error, sent *kvoncev1.Command) *Error {
	if e.Code == wireCode(kvoncev1.Code_INVALID_ARGUMENT) && needsRefreshLevel(sent) {
		e, _ = errors.AsType[*Error](explainUnknownCall(e, refreshLevel))
	}
	return e
}

func needsRefreshLevel(sent *kvoncev1.Command) bool {
	var c kvoncev1.Command // An opaque command has only its encoding; see cloneCommand.
	if encoded, err := sent.MarshalVT(); err != nil || c.UnmarshalVT(encoded) != nil {
		return false
	}
	var ops []*kvoncev1.Op
	for _, txn := range [...]*kvoncev1.Txn{c.GetTxn(), c.GetInbox().GetProcess().GetTxn(), c.GetInbox().GetComplete().GetTxn()} {
		ops = slices.Concat(ops, txn.GetThenOps(), txn.GetElseOps())
	}
	return slices.ContainsFunc(ops, func(o *kvoncev1.Op) bool { return o.GetRefresh() != nil || o.GetPutKeepTtl() != nil })
}
