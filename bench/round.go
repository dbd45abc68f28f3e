package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path/filepath"
	"time"
)

const (
	keys       = 10_000
	valueBytes = 100
	// stallTimeout is how long a cluster may take to start, and how long a load may overrun its
	// duration.
	stallTimeout = time.Minute
)

// round runs each step on a new cluster of each system in turn.
func round(ctx context.Context, steps []step, e *encryption, dir string, port int, r *results) error {
	return withBothClusters(ctx, e, dir, dir, port, func(clusters [2]*cluster) error {
		for _, step := range steps {
			for i, c := range clusters {
				if err := step(ctx, c, func(name, unit string, value float64) { r.add(name, unit, i, value) }); err != nil {
					return fmt.Errorf("%s: %w", c.name, err)
				}
			}
		}
		return nil
	})
}

// withBothClusters starts one cluster per system from the programs in bin, calls f, and then closes
// the clusters.
func withBothClusters(ctx context.Context, e *encryption, bin, dir string, port int, f func([2]*cluster) error) (err error) {
	var clusters [2]*cluster
	for i, s := range systems {
		clusters[i], err = start(s, filepath.Join(bin, s.name), filepath.Join(dir, s.name+"-data"), port+1+i*100, e)
		defer func() { err = errors.Join(err, clusters[i].close()) }()
		if err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
	}
	for _, c := range clusters {
		if err := c.waitReady(ctx); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	return f(clusters)
}

// step takes one measurement on a cluster and reports the results through the add callback.
type step func(ctx context.Context, c *cluster, add func(name, unit string, value float64)) error

// atLeader returns the steps, each preceded by one that directs the shared clients to the current
// leader.
func atLeader(steps ...step) []step {
	direct := func(ctx context.Context, c *cluster, _ func(string, string, float64)) error {
		return c.directToLeader(ctx, c.clients...)
	}
	var directed []step
	for _, s := range steps {
		directed = append(directed, direct, s)
	}
	return directed
}

// encrypted returns the steps that are repeated over TLS, for comparison with plaintext.
func encrypted(o options) []step {
	return atLeader(
		writeAllKeys,
		measure("writes over TLS", (*cluster).put, load{inFlight: 1, duration: o.duration}),
		measure("writes over TLS", (*cluster).put, load{inFlight: 256, duration: o.duration}),
		measure("linearizable reads over TLS", (*cluster).get, load{inFlight: 256, duration: o.duration}),
	)
}

// coordination returns the steps for watches and locks. Their durations are multiples of at most
// 3 s, to limit the length of a run.
func coordination(o options) []step {
	d := min(o.duration, 3*time.Second)
	return atLeader(watcherMemory, writeAllKeys, watchLatency(2*d), lockHandoffs(d),
		watchThroughput(1, d), watchThroughput(1000, d), idleWatches(4*d), renewals(d))
}

// writeAllKeys writes every key once, so that later reads find existing keys.
func writeAllKeys(ctx context.Context, c *cluster, _ func(string, string, float64)) error {
	return writeKeys(ctx, c, keys)
}

// writeKeys sends the given number of writes, cycling through the keys.
func writeKeys(ctx context.Context, c *cluster, writes int64) error {
	done, err := load{inFlight: 256, duration: stallTimeout, requests: writes}.run(ctx, c.put)
	if n := int64(len(done.latencies)); err == nil && n < writes {
		err = fmt.Errorf("only %d of %d writes in %v", n, writes, stallTimeout)
	}
	return err
}

func steps(o options) []step {
	list := []step{fill(o.fill)}
	for _, n := range []int{1, 64, 256, 1000} {
		list = append(list, measure("writes", (*cluster).put, load{inFlight: n, duration: o.duration}))
	}
	for _, n := range []int{1, 256} {
		list = append(list, measure("linearizable reads", (*cluster).get, load{inFlight: n, duration: o.duration}))
	}
	list = append(list, separateClients(o.duration), httpWrites(o.duration))
	return atLeader(list...)
}

// fill writes every key and then measures memory, at a point where both systems have received the
// same writes.
func fill(writes int64) step {
	return func(ctx context.Context, c *cluster, add func(string, string, float64)) error {
		if err := writeKeys(ctx, c, writes); err != nil {
			return err
		}
		bytes, err := c.memory(ctx)
		add(fmt.Sprintf("memory per node after %d writes", writes), "MiB", bytes/(1<<20))
		return err
	}
}

func measure(name string, request func(*cluster, context.Context, int64) error, l load) step {
	return func(ctx context.Context, c *cluster, add func(string, string, float64)) error {
		done, err := l.run(ctx, func(ctx context.Context, i int64) error { return request(c, ctx, i) })
		if err != nil {
			return err
		}
		name := fmt.Sprintf("%s, %d in flight", name, l.inFlight)
		add(name, "ops/s", done.Rate())
		if l.inFlight == 256 {
			add(name+", p99 latency", "ms", milliseconds(done.percentile(0.99)))
		}
		return nil
	}
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

var value = func() []byte {
	b := make([]byte, valueBytes)
	_, _ = rand.Read(b) // never fails
	return b
}()

// key returns the 16-byte key for request i.
func key(i int64) string { return fmt.Sprintf("key-%012d", i%keys) }
