// Command etcd is a process of etcd clients for "bench fleet".
package main

import (
	"context"
	"crypto/tls"
	"log"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/bench/fleet/clients"
)

func main() {
	if err := clients.Serve(open); err != nil {
		log.Fatal(err)
	}
}

type etcd struct {
	*clientv3.Client

	// All locks of a client share one session, as in kvonce.
	once       sync.Once
	session    *concurrency.Session
	sessionErr error
}

func open(job clients.Job, config *tls.Config, dial clients.Dialer) (clients.Client, error) {
	c, err := clientv3.New(clientv3.Config{Endpoints: job.Endpoints, TLS: config, Token: job.Token,
		Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)}})
	return &etcd{Client: c}, err
}

// Write implements [clients.Client].
func (e *etcd) Write(ctx context.Context, key string, value []byte) error {
	_, err := e.Put(ctx, key, string(value))
	return err
}

// NotApplied implements [clients.Client]. The errors of etcd's client do not state an outcome.
func (*etcd) NotApplied(error) bool { return false }

// Acquire implements [clients.Client].
func (e *etcd) Acquire(ctx context.Context, name string) (context.Context, error) {
	e.once.Do(func() {
		ttl := concurrency.WithTTL(int(clients.LockTTL.Seconds()))
		e.session, e.sessionErr = concurrency.NewSession(e.Client, ttl, concurrency.WithContext(ctx))
	})
	if e.sessionErr != nil {
		return nil, e.sessionErr
	}
	return e.session.Ctx(), concurrency.NewMutex(e.session, name).Lock(ctx)
}
