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
		put := func(s store) harness.Request {
			return func(ctx context.Context, i int64) error { return s.put(ctx, key(i), value) }
		}
		get := func(s store) harness.Request {
			return func(ctx context.Context, i int64) error { return s.get(ctx, key(i)) }
		}
		var stores []store
		for range separateClientCount {
			s, err := c.open(c.endpoints, nil)
			if err != nil {
				return err
			}
			defer s.close()
			if err := waitForSuccess(ctx, put(s)); err != nil { // connect and register before measuring
				return err
			}
			stores = append(stores, s)
		}
		run := func(name string, request func(store) harness.Request) error {
			l := load{inFlight: len(stores), duration: duration}
			requestOf := func(worker int) harness.Request { return request(stores[worker]) }
			if _, err := l.runPerWorker(ctx, requestOf); err != nil { // warm up every connection
				return err
			}
			done, err := l.runPerWorker(ctx, requestOf)
			add(fmt.Sprintf("%s, %d separate clients", name, len(stores)), "ops/s", done.Rate())
			return err
		}
		if err := run("writes", put); err != nil {
			return err
		}
		return run("linearizable reads", get)
	}
}
