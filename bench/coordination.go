package main

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/kvonce/kvonce/client"
)

const lockName = "lock"

func (k kvonce) watch(ctx context.Context, prefix string, started func(), received func(int)) error {
	first := true
	for batch, err := range k.Watch(ctx, prefix, client.WatchPrefix(), client.WatchProgress()) {
		switch {
		case err != nil:
			return err
		case first:
			first = false
			started()
		case len(batch.Events) > 0:
			received(len(batch.Events))
		}
	}
	return ctx.Err()
}

func (e etcd) watch(ctx context.Context, prefix string, started func(), received func(int)) error {
	for response := range e.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify()) {
		switch {
		case response.Err() != nil:
			return response.Err()
		case response.Created:
			started()
		default:
			received(len(response.Events))
		}
	}
	return ctx.Err()
}

func (k kvonce) locker() (locker, error) {
	return func(ctx context.Context) error {
		lock, err := k.Lock(ctx, lockName)
		if err != nil {
			return err
		}
		return lock.Unlock(ctx)
	}, nil
}

func (e etcd) locker() (locker, error) {
	session, err := concurrency.NewSession(e.Client)
	if err != nil {
		return nil, err
	}
	mutex := concurrency.NewMutex(session, lockName)
	return func(ctx context.Context) error {
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		return mutex.Unlock(ctx)
	}, nil
}
