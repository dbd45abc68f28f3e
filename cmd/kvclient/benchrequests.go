package main

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/kvonce/kvonce/client"
)

const (
	// benchConsumer is the inbox consumer for all benchmark messages. It retains them for
	// benchRetention.
	benchConsumer  = "kvclient bench"
	benchRetention = time.Minute
)

// benchRequests maps each request type to a function that sends one such request.
var benchRequests = map[string]func(*bench, context.Context, *client.Client) error{
	"put": func(b *bench, ctx context.Context, c *client.Client) error {
		_, err := c.Put(ctx, b.randomKey(), b.value)
		return err
	},
	"get": func(b *bench, ctx context.Context, c *client.Client) error {
		_, err := c.Get(ctx, b.randomKey(), b.readOptions...)
		return err
	},
	"txn": func(b *bench, ctx context.Context, c *client.Client) error {
		key := b.randomKey()
		alwaysTrue := client.Version(key).Less(math.MaxUint64)
		_, err := c.Txn().If(alwaysTrue).Then(client.OpPut(key, b.value), client.OpPut(b.randomKey(), b.value)).Commit(ctx)
		return err
	},
	"increment": func(b *bench, ctx context.Context, c *client.Client) error {
		_, err := c.Increment(ctx, b.randomKey(), 1)
		return err
	},
	"inbox": func(b *bench, ctx context.Context, c *client.Client) error {
		m := client.Message{Key: b.runID + "/" + number(b.messages.Add(1)), Body: b.value}
		_, err := c.Consumer(benchConsumer).Process(ctx, m, c.Txn().Then(client.OpPut(b.randomKey(), b.value)))
		return err
	},
}

// request sends one request of a selected type and returns that type's index in b.requests.
func (b *bench) request(ctx context.Context, worker int) (kind int, err error) {
	if len(b.requests) > 1 && rand.IntN(100) >= b.reads {
		kind = 1
	}
	return kind, benchRequests[b.requests[kind]](b, ctx, b.client(worker))
}

func (b *bench) client(worker int) *client.Client { return b.clients[worker%len(b.clients)] }

func (b *bench) randomKey() string { return b.key(rand.Uint64N(b.keys)) }

// key returns the nth key. All keys have the same length.
func (b *bench) key(n uint64) string {
	return fmt.Sprintf("%s%0*d", b.under, b.keySize-len(b.under), n)
}
