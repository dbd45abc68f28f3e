package localcluster_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

// BenchmarkWrites measures puts of 100-byte values to new keys, sent through the client library to
// a three-process cluster with 256 requests in flight. It compares plain puts with three ways of
// processing an inbox message:
//   - A Process call with the same put, in one log entry.
//   - Begin and Complete calls with a 100-byte result, as after an external side effect.
//   - Begin and Complete calls with the same put.
func BenchmarkWrites(b *testing.B) {
	k := open(b, start(b))
	ctx := context.Background()
	_, err := k.Put(within(b, 10*time.Second), "key", []byte("value"))
	require.NoError(b, err)
	value := make([]byte, 100)
	key := func(kind string, i int64) string { return kind + "-" + strconv.FormatInt(i, 10) }
	message := func(kind string, i int64) client.Message {
		return client.Message{Key: key(kind, i) + "/payment", Body: value}
	}
	payments := k.Consumer("payments")
	begun := func(m client.Message, complete func(*client.Grant) error) error {
		g, _, err := payments.Begin(ctx, m)
		if err != nil {
			return err
		}
		return complete(g)
	}
	clustertest.Compare(b,
		clustertest.Way{Name: "put", Call: func(i int64) error {
			_, err := k.Put(ctx, key("put", i), value)
			return err
		}},
		clustertest.Way{Name: "process", Call: func(i int64) error {
			_, err := payments.Process(ctx, message("order", i), k.Txn().Then(client.OpPut(key("order", i), value)))
			return err
		}},
		clustertest.Way{Name: "begin+complete", Call: func(i int64) error {
			return begun(message("mail", i), func(g *client.Grant) error {
				_, err := g.Complete(ctx, nil, client.RecordResult(value))
				return err
			})
		}},
		clustertest.Way{Name: "begin+complete(put)", Call: func(i int64) error {
			return begun(message("bill", i), func(g *client.Grant) error {
				_, err := g.Complete(ctx, k.Txn().Then(client.OpPut(key("bill", i), value)))
				return err
			})
		}},
	)
}

// BenchmarkRegistry measures the cost of deduplication. It runs the puts of BenchmarkWrites with an
// unregistered client and with a registered one.
func BenchmarkRegistry(b *testing.B) {
	k := open(b, start(b))
	value := make([]byte, 100)
	put := func(name string, commands client.Commands) clustertest.Way {
		return clustertest.Way{Name: name, Call: func(i int64) error {
			_, err := commands.Put(context.Background(), name+strconv.FormatInt(i, 10), value)
			return err
		}}
	}
	unregistered, registered := put("unregistered", k.Unregistered().Commands), put("registered", k.Commands)
	require.NoError(b, registered.Call(0))
	clustertest.Compare(b, unregistered, registered)
}

// BenchmarkHandle compares the default lease with WithLease and WithoutLease, for a handler with the
// put of BenchmarkWrites.
func BenchmarkHandle(b *testing.B) {
	k := open(b, start(b))
	value := make([]byte, 100)
	put := func(_ context.Context, w *client.Work) ([]byte, error) {
		w.Txn.Then(client.OpPut(w.Message.Key, value))
		return nil, nil
	}
	handle := func(name string, options ...client.ConsumerOption) clustertest.Way {
		consumer := k.Consumer(name, options...)
		return clustertest.Way{Name: name, Call: func(i int64) error {
			_, err := consumer.Handle(context.Background(), client.Message{Key: name + strconv.FormatInt(i, 10)}, put)
			return err
		}}
	}
	leased := handle("lease", client.WithLease(time.Minute))
	require.NoError(b, leased.Call(0))
	clustertest.Compare(b, leased, handle("default"), handle("leaseless", client.WithoutLease()))
}
