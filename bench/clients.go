package main

import (
	"context"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

const separateClientCount = 256

// separateClients gives every worker its own client, so that no client can batch requests.
func separateClients(duration time.Duration) step {
	return func(ctx context.Context, c *cluster, add func(string, string, float64)) error {
		return c.withSeparateClients(ctx, func(stores []store) error {
			writes, err := rateOfSeparate(ctx, stores, duration, putThrough)
			if err != nil {
				return err
			}
			add(fmt.Sprintf("writes, %d separate clients", len(stores)), "ops/s", writes)
			reads, err := rateOfSeparate(ctx, stores, duration, getThrough)
			add(fmt.Sprintf("linearizable reads, %d separate clients", len(stores)), "ops/s", reads)
			return err
		})
	}
}

// withSeparateClients calls f with new clients that have connected to the leader and registered.
func (c *cluster) withSeparateClients(ctx context.Context, f func([]store) error) error {
	var stores []store
	for range separateClientCount {
		s, err := c.open(c.endpoints, nil)
		if err != nil {
			return err
		}
		defer s.close()
		if err := waitForSuccess(ctx, putThrough(s)); err != nil {
			return err
		}
		stores = append(stores, s)
	}
	if err := c.directToLeader(ctx, stores...); err != nil {
		return err
	}
	return f(stores)
}

// rateOfSeparate returns the requests per second with one request in flight on each client.
func rateOfSeparate(
	ctx context.Context, stores []store, duration time.Duration, request func(store) harness.Request,
) (float64, error) {
	l := load{inFlight: len(stores), duration: duration}
	requestOf := func(worker int) harness.Request { return request(stores[worker]) }
	if _, err := l.runPerWorker(ctx, requestOf); err != nil { // warm up every connection
		return 0, err
	}
	done, err := l.runPerWorker(ctx, requestOf)
	return done.Rate(), err
}

func putThrough(s store) harness.Request {
	return func(ctx context.Context, i int64) error { return s.put(ctx, key(i), value) }
}

func getThrough(s store) harness.Request {
	return func(ctx context.Context, i int64) error { return s.get(ctx, key(i)) }
}
