package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var errKeepTTLCombined = errors.New("KeepTTL cannot be combined with TTL or Ephemeral")

type keepTTLOption struct{}

func (keepTTLOption) applyPut(p *putRequest) error { p.keepTTL = true; return nil }

// KeepTTL makes a put leave the key's expiry and owner as they are. If the key is missing or has
// expired, the put and its whole transaction fail with [ErrNotFound] and outcome [NotApplied].
// It cannot be combined with [TTL] or [Ephemeral].
func KeepTTL() PutOption { return keepTTLOption{} }

// Refresh makes a key expire after ttl from now, even if that is sooner than before or the key had
// no expiry. It returns [ErrNotFound] with outcome [NotApplied] if the key is missing or has expired.
//
// The value, the version and all revisions stay, and no watcher gets an event, so a watcher's copy
// of the TTL goes stale. The ttl must be positive. Ephemeral keys and the keys of locks cannot be
// refreshed.
//
// Refresh does not check who created the key. If processes compete for it, use [Client.Lock], or
// [OpRefresh] in a transaction that compares the key's [CreateRevision].
func (c Commands) Refresh(ctx context.Context, key string, ttl time.Duration) (Meta, error) {
	if key == "" {
		return Meta{}, c.reject(ctx, "refresh", keyEmpty("refresh"))
	}
	r, err := c.Txn().Then(OpRefresh(key, ttl)).submit(ctx, engine.Command{Op: "refresh", Refreshes: true})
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
