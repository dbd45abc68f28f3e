package transport

import (
	"sync"
	"sync/atomic"

	"github.com/kvonce/kvonce/internal/wire/budget"
)

const (
	// unchargedBytes is the size up to which a message in gRPC's send buffer is not charged to the
	// node's budget.
	unchargedBytes = 4 << 10
	// minProgressBytes is the traffic that distinguishes a slow client from a stalled one, which
	// still exchanges pings.
	minProgressBytes = 16 << 10
)

// evict closes the connection. Ending a stream would not free the data that gRPC has queued for it.
func (c *clientConn) evict() bool {
	_ = c.Close() // the client may have closed it already
	return true
}

// evictIfIdle returns an eviction function that spares the connection while one of its traffic
// counters keeps rising.
func (c *clientConn) evictIfIdle(traffic *atomic.Int64) func() bool {
	before := traffic.Load()
	return func() bool {
		moved := traffic.Load() - before
		before += moved
		return moved < minProgressBytes && c.evict()
	}
}

// chargeUntilSent charges for a message in gRPC's send buffer, until the client is evicted or the
// returned function is first called.
func chargeUntilSent(account budget.Account, size int, evict func() bool) (release func()) {
	account.Charge(int64(size))
	give := sync.OnceFunc(func() { account.Give(int64(size)) })
	end := account.Stall(func() bool {
		evicted := evict()
		if evicted {
			give() // gRPC leaves the buffers of a closed connection to the garbage collector
		}
		return evicted
	})
	return sync.OnceFunc(func() { end(); give() })
}
