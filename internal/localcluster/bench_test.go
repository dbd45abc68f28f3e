package localcluster_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/localcluster/clustertest"
)

// BenchmarkWrites puts values of 100 bytes under new keys through the client library, 256 in flight, to three processes.
// Beside it, messages are processed with the same put in one log entry each; begun and then completed with a result of that
// size, as after work outside; and begun and then completed with the same put.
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

// BenchmarkRegistry shows what it costs that a write may be repeated: puts as above without a client, and then with one.
func BenchmarkRegistry(b *testing.B) {
	k := open(b, start(b))
	value := make([]byte, 100)
	put := func(name string, commands client.Commands) clustertest.Way {
		return clustertest.Way{Name: name, Call: func(i int64) error {
			_, err := commands.Put(context.Background(), name+strconv.FormatInt(i, 10), value)
			return err
		}}
	}
	alone, registered := put("unregistered", k.Unregistered().Commands), put("registered", k.Commands)
	require.NoError(b, registered.Call(0))
	clustertest.Compare(b, alone, registered)
}
