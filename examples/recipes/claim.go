package recipes

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/client"
)

// ErrClaimLost means that a claimed key has expired, and may now belong to another process.
var ErrClaimLost = errors.New("the claim was lost")

// Claim creates a key that expires, and returns the revision that identifies this claim. It returns
// client.ErrCompareFailed if the key exists.
func Claim(ctx context.Context, c *client.Client, key string, ttl time.Duration) (uint64, error) {
	r, err := c.CompareAndSwap(ctx, client.Absent(key), nil, client.TTL(ttl))
	return r.Revision, err
}

// IfClaimed runs an operation only if the key is still the one that Claim created. Pass
// client.OpRefresh(key, ttl) to renew the claim, and client.OpDelete(key) to release it.
func IfClaimed(ctx context.Context, c *client.Client, key string, claim uint64, op client.Op) error {
	r, err := c.Txn().If(client.CreateRevision(key).Equals(claim)).Then(op).Commit(ctx)
	if err == nil && !r.Succeeded {
		return ErrClaimLost
	}
	return err
}
