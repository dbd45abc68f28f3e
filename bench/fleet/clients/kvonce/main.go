// Command kvonce is a process of kvonce clients for "bench fleet".
package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"log"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/bench/fleet/clients"
	"github.com/kvonce/kvonce/client"
)

func main() {
	if err := clients.Serve(open); err != nil {
		log.Fatal(err)
	}
}

type kvonce struct{ *client.Client }

func open(job clients.Job, config *tls.Config, dial clients.Dialer) (clients.Client, error) {
	endpoints := client.WithEndpoints
	if job.Pinned {
		endpoints = client.WithPinnedEndpoints
	}
	c, err := client.Open(context.Background(), endpoints(job.Endpoints...), client.WithTLS(config),
		client.WithToken(job.Token), client.WithDialOptions(grpc.WithContextDialer(dial)))
	if job.Messages && err == nil {
		return handler{kvonce{c}, c.Consumer("fleet")}, nil
	}
	return kvonce{c}, err
}

// Write implements [clients.Client].
func (k kvonce) Write(ctx context.Context, key string, value []byte) error {
	_, err := k.Put(ctx, key, value)
	return err
}

// NotApplied implements [clients.Client].
func (kvonce) NotApplied(err error) bool { return client.OutcomeOf(err) == client.NotApplied }

// Acquire implements [clients.Client].
func (k kvonce) Acquire(ctx context.Context, name string) (context.Context, error) {
	lock, err := k.Lock(ctx, name, client.LockTTL(clients.LockTTL))
	if err != nil {
		return nil, err
	}
	return lock.Context(), nil
}

// handler writes through a consumer with the default options.
type handler struct {
	kvonce
	consumer *client.Consumer
}

// Write implements [clients.Client].
func (h handler) Write(ctx context.Context, key string, value []byte) error {
	put := func(_ context.Context, w *client.Work) ([]byte, error) {
		w.Txn.Then(client.OpPut(key, value))
		return nil, nil
	}
	_, err := h.consumer.Handle(ctx, client.Message{Key: rand.Text()}, put)
	return err
}
