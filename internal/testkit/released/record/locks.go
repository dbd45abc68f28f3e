package main

import (
	"context"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client"
)

// The keys that crashed clients leave behind. A restore deletes everything under ephemeralPrefix.
const (
	ephemeralPrefix = "ephemeral/"
	ephemeralKey    = ephemeralPrefix + "service"
	lockName        = ephemeralPrefix + "lock"
)

// The values of the lock's two queue entries.
const (
	lockHolder = "holder"
	lockWaiter = "waiter"
)

// ephemeralReads lists the requests that show the ephemeral key and the holder of the lock.
var ephemeralReads = []step{
	{Request: "kvclient get " + ephemeralKey},
	{Request: "kvclient holder " + lockName},
}

// createEphemeralKeys makes a client put an ephemeral key, acquire a lock, queue for the same lock
// again, and then stop sending requests. The lock expires after a minute of cluster time, so the
// recording must finish within that minute.
func (n *node) createEphemeralKeys(ctx context.Context) error {
	var l lossyDialer
	c, err := client.Open(ctx, client.WithEndpoints(n.clients), client.WithName(""),
		client.WithTTL(24*time.Hour),
		client.WithToken(n.tokens[administrator]), client.WithDialOptions(grpc.WithContextDialer(l.dial)))
	if err != nil {
		return err
	}
	defer l.dropWrites.Store(true)
	if _, err := c.Put(ctx, ephemeralKey, []byte("alive"), client.Ephemeral()); err != nil {
		return err
	}
	lock := func(value string) error {
		_, err := c.Lock(ctx, lockName, client.LockTTL(client.MaxLockTTL), client.LockValue([]byte(value)))
		return err
	}
	if err := lock(lockHolder); err != nil {
		return err
	}
	go func() { _ = lock(lockWaiter) }() // waits until this process exits
	return n.await(ctx, "kvclient list --values "+lockName, func(r result) bool { return strings.Contains(r.Text, lockWaiter) })
}
