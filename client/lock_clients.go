package client

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

// lockClientIdle is how long an unused lock client stays registered, so that the next lock can
// reuse it.
const lockClientIdle = time.Minute

// lockClients holds the internal clients that own the keys of a client's locks. There is one
// internal client for each lock TTL. These clients have no journal, so their registrations end with
// the process. A lock is tied to the lifetime of the registration that created its key; a new
// registration does not take over existing locks.
type lockClients struct {
	mu    sync.Mutex
	byTTL map[time.Duration]*lockClient
}

type lockClient struct {
	*Client
	users int // locks and waiters; guarded by lockClients.mu
	idle  *time.Timer
}

// borrowLockClient returns the internal client for locks with the given TTL, or nil if c is closed.
// The caller must call the returned done function when it no longer holds or waits for a lock.
func (c *Client) borrowLockClient(ttl time.Duration) (owner *Client, done func()) {
	pool := &c.locks
	pool.mu.Lock()
	defer pool.mu.Unlock()
	if c.closing.Load() {
		return nil, nil
	}
	lc := pool.byTTL[ttl]
	if lc == nil {
		lc = &lockClient{Client: newClient(c.driver.OpenLockOwner(ttl))}
		lc.idle = time.AfterFunc(lockClientIdle, func() { c.closeIfUnused(lc) })
		if pool.byTTL == nil {
			pool.byTTL = make(map[time.Duration]*lockClient)
		}
		pool.byTTL[ttl] = lc
	}
	lc.users++
	return lc.Client, func() {
		pool.mu.Lock()
		defer pool.mu.Unlock()
		if lc.users--; lc.users == 0 && pool.byTTL[ttl] == lc {
			lc.idle.Reset(lockClientIdle)
		}
	}
}

func (c *Client) closeIfUnused(lc *lockClient) {
	pool, ttl := &c.locks, lc.config.TTL
	pool.mu.Lock()
	unused := lc.users == 0 && pool.byTTL[ttl] == lc
	if unused {
		delete(pool.byTTL, ttl)
	}
	pool.mu.Unlock()
	if unused {
		ctx, cancel := context.WithTimeout(c.driver.Context(), ttl)
		defer cancel()
		_ = lc.Close(ctx) // If Close fails, the registration expires after its TTL.
	}
}

// closeLockClients releases all locks of a closing client.
func (c *Client) closeLockClients(ctx context.Context) {
	c.locks.mu.Lock()
	open := slices.Collect(maps.Values(c.locks.byTTL))
	clear(c.locks.byTTL)
	c.locks.mu.Unlock()
	var closing sync.WaitGroup
	for _, lc := range open {
		lc.idle.Stop()
		closing.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, lc.config.TTL) // after one TTL the locks expire anyway
			defer cancel()
			if err := lc.Close(ctx); err != nil {
				c.config.Log.Warn("failed to confirm the release of locks; they expire after their TTL", "ttl", lc.config.TTL, "err", err)
			}
		})
	}
	closing.Wait()
}
