package bench

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/server/capacity"
)

const (
	// Consumer is the inbox consumer for all benchmark messages, and Retention is how long it
	// retains them.
	Consumer  = capacity.BenchmarkConsumer
	Retention = time.Minute
)

// senders maps each request type to a function that sends one such request.
var senders = map[string]func(*Bench, context.Context, *client.Client) error{
	"put": func(b *Bench, ctx context.Context, c *client.Client) error {
		_, err := c.Put(ctx, b.randomKey(), b.value)
		return err
	},
	"get": func(b *Bench, ctx context.Context, c *client.Client) error {
		_, err := c.Get(ctx, b.randomKey(), b.ReadOptions...)
		return err
	},
	"txn": func(b *Bench, ctx context.Context, c *client.Client) error {
		key := b.randomKey()
		alwaysTrue := client.Version(key).Less(math.MaxUint64)
		_, err := c.Txn().If(alwaysTrue).Then(client.OpPut(key, b.value), client.OpPut(b.randomKey(), b.value)).Commit(ctx)
		return err
	},
	"increment": func(b *Bench, ctx context.Context, c *client.Client) error {
		_, err := c.Increment(ctx, b.randomKey(), 1)
		return err
	},
	"inbox": func(b *Bench, ctx context.Context, c *client.Client) error {
		m := client.Message{Key: b.runID + "/" + strconv.FormatUint(b.messages.Add(1), 10), Body: b.value}
		_, err := c.Consumer(Consumer).Process(ctx, m, c.Txn().Then(client.OpPut(b.randomKey(), b.value)))
		return err
	},
}

// request sends one request of a selected type and returns that type's index in b.Requests.
func (b *Bench) request(ctx context.Context, worker int) (kind int, err error) {
	if len(b.Requests) > 1 && rand.IntN(100) >= b.Reads {
		kind = 1
	}
	return kind, senders[b.Requests[kind]](b, ctx, b.clients.For(worker))
}

func (b *Bench) randomKey() string { return b.key(rand.Uint64N(b.Keys)) }

// key returns the nth key. All keys have the same length.
func (b *Bench) key(n uint64) string {
	return fmt.Sprintf("%s%0*d", b.Under, b.KeySize-len(b.Under), n)
}
