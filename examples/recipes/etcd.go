package recipes

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/client"
)

// Update changes an existing key's value, keeps its TTL, and returns the old value. It starts again
// if another write came first.
func Update(ctx context.Context, c *client.Client, key string, change func([]byte) []byte) ([]byte, error) {
	for {
		old, err := c.Get(ctx, key)
		if err != nil {
			return nil, err
		}
		unchanged := client.ModRevision(key).Equals(old.ModRevision)
		_, err = c.CompareAndSwap(ctx, unchanged, change(old.Value), client.KeepTTL())
		if !errors.Is(err, client.ErrCompareFailed) {
			return old.Value, err
		}
	}
}

// Subscribe returns the keys under a prefix, and a channel of all later changes. The channel is
// closed when ctx is done or changes were lost, and the caller must then subscribe again.
func Subscribe(ctx context.Context, c *client.Client, prefix string) ([]client.KeyValue, <-chan []client.Event, error) {
	page, err := c.GetPrefix(ctx, prefix)
	if err != nil {
		return nil, nil, err
	}
	watch := c.Watch(ctx, prefix, client.WatchPrefix(), client.WatchAfter(page.Revision))
	changes := make(chan []client.Event)
	go func() {
		defer close(changes)
		for batch, err := range watch {
			if err != nil {
				return
			}
			select {
			case changes <- batch.Events:
			case <-ctx.Done():
			}
		}
	}()
	return page.KeyValues, changes, nil
}

// Renew gives several keys the same new expiry, and returns those that no longer exist.
func Renew(ctx context.Context, c *client.Client, ttl time.Duration, keys ...string) (lost []string, err error) {
	txn := c.Txn()
	for _, key := range keys {
		txn.Then(client.OpRefresh(key, ttl))
	}
	r, err := txn.Commit(ctx)
	for i, op := range r.Ops {
		if op.Number == 0 {
			lost = append(lost, keys[i])
		}
	}
	return lost, err
}

// Newest returns the last key under a prefix, in byte order.
func Newest(ctx context.Context, c *client.Client, prefix string) (client.KeyValue, error) {
	for kv, err := range c.List(ctx, prefix, client.Reverse(), client.Limit(1)) {
		return kv, err
	}
	return client.KeyValue{}, client.ErrNotFound
}
