package main

import (
	"cmp"
	"context"
	"io"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	"github.com/kvonce/kvonce/bench/breadth/protocol"
)

type etcd struct {
	*clientv3.Client
	// session is shared by all locks, as a kvonce client's registration is.
	session func() (*concurrency.Session, error)
}

func openEtcd(job protocol.Job) (store, error) {
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{job.Endpoint}, Logger: zap.NewNop()})
	session := sync.OnceValues(func() (*concurrency.Session, error) { return concurrency.NewSession(c) })
	return etcd{c, session}, err
}

func (e etcd) put(ctx context.Context, key string, value []byte) error {
	_, err := e.Put(ctx, key, string(value))
	return err
}

func (e etcd) get(ctx context.Context, key string) ([]byte, error) {
	response, err := e.Get(ctx, key)
	if err != nil || len(response.Kvs) == 0 {
		return nil, err
	}
	return response.Kvs[0].Value, nil
}

func (e etcd) putAll(ctx context.Context, keys []string, value []byte) error {
	var ops []clientv3.Op
	for _, key := range keys {
		ops = append(ops, clientv3.OpPut(key, string(value)))
	}
	_, err := e.Txn(ctx).Then(ops...).Commit()
	return err
}

func (e etcd) list(ctx context.Context, prefix string) (int, error) {
	response, err := e.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return 0, err
	}
	return len(response.Kvs), nil
}

func (e etcd) count(ctx context.Context, prefix string) (int, error) {
	response, err := e.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return 0, err
	}
	return int(response.Count), nil
}

func (e etcd) lockAndUnlock(ctx context.Context, name string) error {
	session, err := e.session()
	if err != nil {
		return err
	}
	mutex := concurrency.NewMutex(session, name)
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	return mutex.Unlock(ctx)
}

func (e etcd) watch(ctx context.Context, key string) (nextValue, error) {
	responses := e.Watch(ctx, key, clientv3.WithCreatedNotify())
	if first := <-responses; !first.Created {
		return nil, cmp.Or(first.Err(), io.ErrUnexpectedEOF)
	}
	return func() ([]byte, error) {
		response := <-responses
		if len(response.Events) == 0 {
			return nil, cmp.Or(response.Err(), io.ErrUnexpectedEOF)
		}
		return response.Events[0].Kv.Value, nil
	}, nil
}
