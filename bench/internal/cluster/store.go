package cluster

import (
	"context"
	"crypto/rand"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

const (
	// Keys is the number of keys through which the loads of plain writes cycle.
	Keys = 10_000
	// ValueBytes is the size of [Value].
	ValueBytes = 100
	// keysPerTxn is below the 128 operations that both systems allow in a transaction.
	keysPerTxn = 100
	// fillTimeout allows for a million keys on a busy machine.
	fillTimeout = 10 * time.Minute
)

// Store calls a cluster through its official client library.
type Store interface {
	Put(ctx context.Context, key string, value []byte) error
	// PutAll writes the keys in one transaction.
	PutAll(ctx context.Context, keys []string, value []byte) error
	// Version returns how often an existing key was written.
	Version(ctx context.Context, key string) (int64, error)
	// DeletePrefix deletes the keys in one request.
	DeletePrefix(ctx context.Context, prefix string) error
	// Watch discards the events of a prefix until ctx is done. It reports once that the watch is
	// established.
	Watch(ctx context.Context, prefix string, established func()) error
	Status(ctx context.Context, endpoint string) (Status, error)
	Close()
}

// Status is what a node reports about itself.
type Status struct {
	Ready, Leads       bool
	Term, AppliedIndex uint64
	Revision           int64
	FeatureLevel       uint32
}

// Value is what plain writes store. It is incompressible.
var Value = func() []byte {
	b := make([]byte, ValueBytes)
	_, _ = rand.Read(b) // never fails
	return b
}()

// Key returns the 16-byte key for request i.
func Key(i int64) string { return fmt.Sprintf("key-%012d", i%Keys) }

// PutThrough returns a request that writes [Key] through one client.
func PutThrough(s Store) harness.Request {
	return func(ctx context.Context, i int64) error { return s.Put(ctx, Key(i), Value) }
}

// ClientFor spreads numbered requests over the cluster's clients.
func (c *Cluster) ClientFor(i int64) Store { return c.Clients[i%int64(len(c.Clients))] }

// Put is a request that writes [Key] through the cluster's clients.
func (c *Cluster) Put(ctx context.Context, i int64) error {
	return c.ClientFor(i).Put(ctx, Key(i), Value)
}

// Connect waits until a write has succeeded through each of the cluster's clients, so that they have
// connected and registered before a load starts.
func (c *Cluster) Connect(ctx context.Context) error {
	for _, store := range c.Clients {
		if err := harness.WaitForSuccess(ctx, PutThrough(store)); err != nil {
			return c.WithLogs(err)
		}
	}
	return nil
}

// DirectToLeader restricts etcd's clients to the leader, so that no follower forwards their requests.
// kvonce's clients find the leader themselves.
func (c *Cluster) DirectToLeader(ctx context.Context, stores ...Store) error {
	leader, _, err := c.Leader(ctx)
	if err != nil {
		return err
	}
	for _, store := range stores {
		if etcd, isEtcd := store.(EtcdStore); isEtcd {
			etcd.Client.SetEndpoints(c.Endpoints[leader])
		}
	}
	return nil
}

// ConnectToLeader combines [Cluster.Connect] and [Cluster.DirectToLeader] for the cluster's clients.
func (c *Cluster) ConnectToLeader(ctx context.Context) error {
	if err := c.Connect(ctx); err != nil {
		return err
	}
	return c.DirectToLeader(ctx, c.Clients...)
}

// FillPrefix creates keys that start with a prefix. It rounds their number up to whole transactions.
func (c *Cluster) FillPrefix(ctx context.Context, prefix string, count int64, value []byte) error {
	transactions := (count + keysPerTxn - 1) / keysPerTxn
	load := harness.Load{InFlight: 16, Duration: fillTimeout, Limit: transactions}
	_, err := load.RunRetrying(ctx, func(ctx context.Context, txn int64) error {
		var keys []string
		for i := range int64(keysPerTxn) {
			keys = append(keys, fmt.Sprintf("%s%010d", prefix, txn*keysPerTxn+i))
		}
		return c.ClientFor(txn).PutAll(ctx, keys, value)
	})
	return err
}
