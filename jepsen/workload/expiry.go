package workload

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client"
)

// ErrWrongSession marks a response that no fault can explain. Other errors only end a session early.
var ErrWrongSession = errors.New("wrong response in a session")

// RunSession takes a key under an unused prefix through a refresh, a put that keeps its TTL, both
// kinds of listing, and its expiry. Nothing else writes the key, so each response is known in advance.
func RunSession(ctx context.Context, c *client.Client, prefix string) error {
	key, other := prefix+"b", prefix+"a"
	hour := client.TTL(time.Hour)
	created, err := c.Txn().Then(client.OpPut(key, nil, hour), client.OpPut(other, nil, hour)).Commit(ctx)
	if err != nil {
		return err
	}
	if err := renewSession(ctx, c, key, created.Revision); err != nil {
		return err
	}
	if err := listSession(ctx, c, prefix, other, key); err != nil {
		return err
	}
	if _, err := c.Txn().Then(client.OpRefresh(key, time.Millisecond), client.OpDelete(other)).Commit(ctx); err != nil {
		return err
	}
	return writeUntilExpired(ctx, c, key)
}

// writeUntilExpired may need several puts, because cluster time pauses during an election.
func writeUntilExpired(ctx context.Context, c *client.Client, key string) error {
	for ; ; Sleep(ctx, 100*time.Millisecond) {
		r, err := c.Put(ctx, key, nil, client.KeepTTL(), client.ReturnPrevious())
		switch {
		case errors.Is(err, client.ErrNotFound):
			return nil
		case err != nil:
			return err
		case r.Previous == nil || r.Previous.TTL != time.Millisecond:
			return fmt.Errorf("%w: %s should expire in 1 ms, but is %+v", ErrWrongSession, key, r.Previous)
		}
	}
}

func renewSession(ctx context.Context, c *client.Client, key string, created uint64) error {
	if _, err := c.Refresh(ctx, key, 2*time.Hour); err != nil {
		return wrongIfMissing(err)
	}
	r, err := c.Txn().Then(client.OpPut(key, []byte("v"), client.KeepTTL(), client.ReturnPrevious()), client.OpGet(key)).Commit(ctx)
	if err != nil {
		return wrongIfMissing(err)
	}
	before, after := r.Ops[0].Previous, r.Ops[1].Previous
	if before.Version != 1 || before.ModRevision != created || before.TTL <= time.Hour || before.TTL > 2*time.Hour ||
		after.Version != 2 || after.TTL != before.TTL {
		return fmt.Errorf("%w: %+v after a refresh, and %+v after a put", ErrWrongSession, before, after)
	}
	return nil
}

func wrongIfMissing(err error) error {
	if errors.Is(err, client.ErrNotFound) {
		return fmt.Errorf("%w: %w", ErrWrongSession, err)
	}
	return err
}

func listSession(ctx context.Context, c *client.Client, prefix, first, last string) error {
	page, err := c.GetPrefix(ctx, prefix, client.KeysOnly())
	if err != nil {
		return err
	}
	var keys []string
	for _, kv := range page.KeyValues {
		keys = append(keys, kv.Key)
	}
	for kv, err := range c.List(ctx, prefix, client.Reverse()) {
		if err != nil {
			return err
		}
		keys = append(keys, kv.Key)
	}
	if !slices.Equal(keys, []string{first, last, last, first}) {
		return fmt.Errorf("%w: a listing and its reverse returned %q", ErrWrongSession, keys)
	}
	return nil
}
