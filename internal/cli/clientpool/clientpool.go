// Package clientpool shares a few registered clients among the many workers of a load generator.
package clientpool

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/client"
)

// maxClients is the maximum number of clients in a pool.
const maxClients = 4

// Opener opens one client.
type Opener func(context.Context) (*client.Client, error)

// Pool is a non-empty set of clients.
type Pool []*client.Client

// Open opens the clients for the given number of workers, which must be at least 1.
func Open(ctx context.Context, open Opener, workers int) (Pool, error) {
	var p Pool
	for range min(workers, maxClients) {
		c, err := open(ctx)
		if err != nil {
			p.Close(0)
			return nil, err
		}
		p = append(p, c)
	}
	return p, nil
}

// For returns the client of a worker. Workers are numbered from 0.
func (p Pool) For(worker int) *client.Client { return p[worker%len(p)] }

// Close closes the clients. It waits up to the given time limit for their outstanding requests to
// be resolved.
func (p Pool) Close(limit time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	for _, c := range p {
		// The error is ignored, because all outcomes are already known or reported, and a client
		// that fails to close expires eventually.
		_ = c.Close(ctx)
	}
}
