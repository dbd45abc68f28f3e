package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvonce/kvonce/client"
)

// renewalTTL is long enough that no key expires during a round.
const renewalTTL = time.Hour

// renewal holds the two ways to keep one key alive.
type renewal struct {
	refresh func(context.Context) error // changes only the expiry
	put     func(context.Context) error // writes the key if it exists
}

func (k kvonce) expiringKey(ctx context.Context, key string) (renewal, error) {
	_, err := k.Put(ctx, key, value, client.TTL(renewalTTL))
	return renewal{
		refresh: func(ctx context.Context) error { _, err := k.Refresh(ctx, key, renewalTTL); return err },
		put: func(ctx context.Context) error {
			_, err := k.CompareAndSwap(ctx, client.Exists(key), value, client.TTL(renewalTTL))
			return err
		},
	}, err
}

// expiringKey gives each key its own lease. Its renewals use KeepAliveOnce, which opens a stream
// per call, because KeepAlive renews only on its own schedule.
func (e etcd) expiringKey(ctx context.Context, key string) (renewal, error) {
	lease, err := e.Grant(ctx, int64(renewalTTL.Seconds()))
	if err != nil {
		return renewal{}, err
	}
	put := clientv3.OpPut(key, string(value), clientv3.WithLease(lease.ID))
	_, err = e.Do(ctx, put)
	return renewal{
		refresh: func(ctx context.Context) error { _, err := e.KeepAliveOnce(ctx, lease.ID); return err },
		put: func(ctx context.Context) error {
			_, err := e.Txn(ctx).If(clientv3.Compare(clientv3.Version(key), ">", 0)).Then(put).Commit()
			return err
		},
	}, err
}

// renewals measures both ways to keep watched keys alive, and fails if a refresh causes an event.
func renewals(duration time.Duration) step {
	return func(ctx context.Context, c *cluster, add func(string, string, float64)) error {
		all := make([]renewal, keys)
		_, err := load{inFlight: 256, duration: stallTimeout, requests: keys}.run(ctx, func(ctx context.Context, i int64) (err error) {
			all[i%keys], err = c.clients[i%clients].expiringKey(ctx, key(i))
			return err
		})
		if err != nil {
			return err
		}
		var events atomic.Int64
		return c.withWatchers(ctx, 1, allKeys, func(n int) { events.Add(int64(n)) }, func(ctx context.Context) error {
			l := load{inFlight: 256, duration: duration}
			refreshed, err := l.run(ctx, func(ctx context.Context, i int64) error { return all[i%keys].refresh(ctx) })
			if err != nil {
				return err
			} else if n := events.Load(); n > 0 {
				return fmt.Errorf("refreshes caused %d events", n)
			}
			written, err := l.run(ctx, func(ctx context.Context, i int64) error { return all[i%keys].put(ctx) })
			add(fmt.Sprintf("refreshes or lease renewals of %d watched keys", keys), "ops/s", refreshed.Rate())
			add(fmt.Sprintf("conditional puts of %d watched keys", keys), "ops/s", written.Rate())
			return err
		})
	}
}
