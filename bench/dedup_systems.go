package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// deduplicator is a system that can do the job on three replicas.
type deduplicator struct {
	name string
	// prepare builds or finds the server, and returns its path. It may use the empty directory dir.
	prepare func(ctx context.Context, dir string) (string, error)
	// start runs three servers with their data in the new directory dir. The caller must call stop,
	// even after an error.
	start func(ctx context.Context, server, dir string, firstPort int) (process processFunc, stop func() error, err error)
}

// deduplicators lists the compared systems. Ratios divide the first by each of the others.
var deduplicators = []deduplicator{
	{"kvonce", builder(systems[0]), starter(systems[0], kvonceProcess)},
	{"kvonce-0.3.0", buildRelease, starter(systems[0], kvonceProcess)},
	{"etcd", builder(systems[1]), starter(systems[1], etcdProcess)},
	{"postgres", findPostgres, startPostgres},
	{"valkey", findValkey, startValkey},
}

func builder(s system) func(context.Context, string) (string, error) {
	return func(ctx context.Context, dir string) (string, error) {
		path := filepath.Join(dir, s.name)
		return path, build(ctx, path, s)
	}
}

// buildRelease builds the nodes of the last release. They are measured with today's client.
func buildRelease(ctx context.Context, dir string) (string, error) {
	p, err := released.Build(ctx, released.V030, dir)
	return p.Node, err
}

func starter(s system, process func(store) processFunc) func(context.Context, string, string, int) (processFunc, func() error, error) {
	return func(ctx context.Context, server, dir string, firstPort int) (processFunc, func() error, error) {
		c, err := start(s, server, dir, firstPort, nil)
		if err == nil {
			err = c.waitReady(ctx)
		}
		if err != nil {
			return nil, c.close, err
		}
		return process(c.clients[0]), c.close, nil
	}
}

func kvonceProcess(s store) processFunc {
	consumer := s.(kvonce).Consumer("payments")
	return func(ctx context.Context, key, account string) (bool, error) {
		r, err := consumer.Handle(ctx, client.Message{Key: key, Body: value}, func(_ context.Context, w *client.Work) ([]byte, error) {
			w.Txn.Then(client.OpPut(account, value))
			return []byte("ok"), nil
		})
		return r.Duplicate, err
	}
}

// etcdProcess uses a marker key without a lease, so etcd does no work for expiry.
func etcdProcess(s store) processFunc {
	c, text := s.(etcd), string(value)
	return func(ctx context.Context, key, account string) (bool, error) {
		r, err := c.Txn(ctx).If(clientv3.Compare(clientv3.CreateRevision(key), "=", 0)).
			Then(clientv3.OpPut(key, "ok"), clientv3.OpPut(account, text)).Commit()
		return err == nil && !r.Succeeded, err
	}
}

// servers are the processes of one system and their data directory.
type servers struct {
	dir   string
	stops []func() error
}

func (s *servers) stop() (err error) {
	for _, stop := range s.stops {
		err = errors.Join(err, stop())
	}
	return errors.Join(err, os.RemoveAll(s.dir))
}

// awaitReplicas waits until count reports that both replicas follow the primary.
func awaitReplicas(ctx context.Context, count func(context.Context) (int, error)) error {
	err := waitForSuccess(ctx, func(ctx context.Context, _ int64) error {
		if n, err := count(ctx); err != nil || n < nodes-1 {
			return errNotReady
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("the replicas did not connect: %w", err)
	}
	return nil
}
