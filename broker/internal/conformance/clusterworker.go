package conformance

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client"
)

// clusterConsumer is the [Consumer] of a worker that records its keys in the cluster.
type clusterConsumer struct {
	Worker
	consumer *client.Consumer
}

func openCluster(ctx context.Context, w Worker) (Consumer, error) {
	token, nodes, _ := strings.Cut(w.Settings, " ")
	kv, err := client.Open(ctx,
		client.WithEndpoints(strings.Fields(nodes)...), client.WithToken(token), client.WithLogger(slog.Default()))
	if err != nil {
		return nil, err
	}
	options := []client.ConsumerOption{
		client.WithMaxAttempts(w.MaxAttempts),
		client.WithBackoff(MinBackoff, MaxBackoff),
		client.WithObserver(func(d client.Decision) { w.Observe(d.Status, d.Key) }),
	}
	if w.config.External {
		options = append(options, client.WithExternal(24*time.Hour), client.WithLease(w.config.Lease))
	}
	return clusterConsumer{w, kv.Consumer(w.Consumer, options...)}, nil
}

func (c clusterConsumer) Run(ctx context.Context, source client.Source, options ...client.RunOption) error {
	return c.consumer.Run(ctx, source, c.handle, options...)
}

func (c clusterConsumer) Replay(
	ctx context.Context, source client.DeadLetterSource, options ...client.RunOption,
) (client.ReplayReport, error) {
	return c.consumer.Replay(ctx, source, c.handle, options...)
}

// appliedKey is the key to which each of a consumer's transactions appends its message ID.
func appliedKey(consumer string) string { return "applied/" + consumer }

func (c clusterConsumer) handle(ctx context.Context, w *client.Work) ([]byte, error) {
	key, idempotencyKey := appliedKey(c.Consumer), ""
	if c.config.External {
		idempotencyKey = w.Grant.IdempotencyKey()
	}
	appendOp := client.OpAppend
	if c.config.ReadFirst {
		current, err := w.Get(ctx, key)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return nil, err
		}
		appendOp = func(key string, line []byte) client.Op {
			return client.OpPut(key, []byte(string(current.Value)+string(line)))
		}
	}
	change, err := c.call(ctx, w.Message, idempotencyKey)
	if err != nil {
		return nil, err
	}
	w.Txn.Then(appendOp(key, []byte(change.ID+"\n")))
	if change.Fail {
		w.Txn.Then(client.OpIncrement(key, 1)) // This increment fails, because the value is not a number.
	}
	return nil, nil
}
