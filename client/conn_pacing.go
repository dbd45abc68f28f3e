package client

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/internal/sys/backoff"
)

// If a process starts thousands of handshakes at once, each takes so long that its node closes the
// connection, and the work is lost. So while a process with many clients lags, they postpone the
// handshakes that can wait: a first connection, a standby, and the move from a follower to the
// leader. A fixed number of concurrent handshakes would instead throttle a process that only waits
// for a dead or distant node.

const (
	// manyClients is the number of clients from which their handshakes can overwhelm a process.
	manyClients = 64
	// maxLagToDial leaves a handshake several turns within a node's limit of 5 s.
	maxLagToDial = 500 * time.Millisecond
	// In a process that never catches up, a new client's wait ends at a random time between these
	// limits. They are far apart, so that thousands of clients arrive at a rate that it can sustain.
	minStartLimit = 10 * time.Second
	maxStartLimit = 2 * time.Minute
)

var (
	// runningClients counts the process's connection managers.
	runningClients atomic.Int64
	// startDelay is the time between a new client's measurements of the lag.
	startDelay = backoff.New(maxLagToDial, 2*time.Second)
)

// lagsWithManyClients reports whether the process is too far behind for a handshake that can wait.
func (t *timing) lagsWithManyClients() bool {
	return runningClients.Load() >= t.manyClients && t.lagSince(time.Now()) > maxLagToDial
}

// awaitTurnToStart delays a new client while its process lags. A client that has lost its connection
// does not wait.
func (c *Client) awaitTurnToStart() {
	if !c.isNew() {
		return
	}
	limit := minStartLimit + rand.N(maxStartLimit-minStartLimit)
	ctx, cancel := context.WithTimeout(c.ctx, limit)
	defer cancel()
	for attempt := 0; ctx.Err() == nil && c.config.timing.lagsWithManyClients(); attempt++ {
		c.sleep(ctx, startDelay.Delay(attempt))
	}
}
