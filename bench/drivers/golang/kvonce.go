package main

import (
	"context"
	"io"
	"iter"

	"github.com/kvonce/kvonce/bench/breadth/protocol"
	"github.com/kvonce/kvonce/client"
)

type kvonce struct{ client *client.Client }

func openKvonce(job protocol.Job) (store, error) {
	endpoint := client.WithEndpoints(job.Endpoint)
	if job.Follower {
		endpoint = client.WithPinnedEndpoints(job.Endpoint)
	}
	c, err := client.Open(context.Background(), endpoint)
	return kvonce{c}, err
}

func (k kvonce) Close() error { return k.client.Close(context.Background()) }

func (k kvonce) put(ctx context.Context, key string, value []byte) error {
	_, err := k.client.Put(ctx, key, value)
	return err
}

func (k kvonce) get(ctx context.Context, key string) ([]byte, error) {
	result, err := k.client.Get(ctx, key)
	return result.Value, err
}

func (k kvonce) putAll(ctx context.Context, keys []string, value []byte) error {
	var ops []client.Op
	for _, key := range keys {
		ops = append(ops, client.OpPut(key, value))
	}
	_, err := k.client.Txn().Then(ops...).Commit(ctx)
	return err
}

func (k kvonce) list(ctx context.Context, prefix string) (keys int, err error) {
	for _, err := range k.client.List(ctx, prefix) {
		if err != nil {
			return 0, err
		}
		keys++
	}
	return keys, nil
}

func (k kvonce) count(ctx context.Context, prefix string) (keys int, err error) {
	for page, err := range k.client.Pages(ctx, prefix, client.PrefixEnd(prefix), client.CountOnly()) {
		if err != nil {
			return 0, err
		}
		keys += int(page.Count)
	}
	return keys, nil
}

func (k kvonce) lockAndUnlock(ctx context.Context, name string) error {
	lock, err := k.client.Lock(ctx, name)
	if err != nil {
		return err
	}
	return lock.Unlock(ctx)
}

func (k kvonce) watch(ctx context.Context, key string) (nextValue, error) {
	next, stop := iter.Pull2(k.client.Watch(ctx, key, client.WatchProgress()))
	// The first batch reports that the watch has started.
	if _, err, _ := next(); err != nil {
		stop()
		return nil, err
	}
	context.AfterFunc(ctx, stop)
	return func() ([]byte, error) {
		for {
			batch, err, ok := next()
			switch {
			case !ok:
				return nil, io.ErrUnexpectedEOF
			case err != nil:
				return nil, err
			case len(batch.Events) > 0:
				return batch.Events[0].Value, nil
			}
		}
	}, nil
}
