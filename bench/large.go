package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"syscall"
	"time"
)

const (
	// keysPerTxn is the number of keys that one transaction writes. Both systems allow 128
	// operations per transaction.
	keysPerTxn = 100
	// prefix is the common prefix of the keys in the large dataset.
	prefix = "many/"
	// probeInterval is the time between the writes that measure latency while a range is deleted.
	probeInterval = 2 * time.Millisecond
	// largeTimeout limits each part of a round with the large dataset. Such a round takes minutes
	// on a busy machine.
	largeTimeout = 10 * time.Minute
)

// large measures clusters with a large dataset. It runs the systems one after the other, because
// together they would need too much memory.
func large(ctx context.Context, o options, dir string, port int, r *results) error {
	ctx, cancel := context.WithTimeout(ctx, largeTimeout)
	defer cancel()
	for i, s := range systems {
		binary := filepath.Join(dir, s.name)
		if err := withCluster(s, binary, binary+"-data", port+1+i*100, func(c *cluster) error {
			if err := c.waitReady(ctx); err != nil {
				return err
			}
			return c.large(ctx, o.largeKeys, func(name, unit string, value float64) { r.add(name, unit, i, value) })
		}); err != nil {
			return fmt.Errorf("%s with many keys: %w", s.name, err)
		}
	}
	return nil
}

func (c *cluster) large(ctx context.Context, keyCount int64, add func(name, unit string, value float64)) error {
	name := fmt.Sprintf("%d keys", keyCount)
	if err := c.fillPrefix(ctx, prefix, keyCount, value); err != nil {
		return err
	}
	bytes, err := c.memory(ctx)
	if err != nil {
		return err
	}
	add(name+", memory per node", "MiB", bytes/(1<<20))
	for _, stop := range []struct {
		name   string
		signal syscall.Signal
	}{{"SIGTERM", syscall.SIGTERM}, {"SIGKILL", syscall.SIGKILL}} {
		took, err := c.restart(ctx, stop.signal)
		if err != nil {
			return err
		}
		add(name+", follower restart after "+stop.name, "s", took.Seconds())
	}
	worst, err := c.maxWriteLatency(ctx, func(ctx context.Context) error { return c.clients[0].deleteMany(ctx) })
	add(name+", maximum write latency while deleting all", "ms", milliseconds(worst))
	return err
}

// fillPrefix creates keys that start with a prefix. It rounds their number down to whole transactions.
func (c *cluster) fillPrefix(ctx context.Context, prefix string, keyCount int64, value []byte) error {
	l := load{inFlight: 16, duration: largeTimeout, requests: keyCount / keysPerTxn}
	_, err := l.run(ctx, func(ctx context.Context, txn int64) error {
		var keys []string
		for i := range int64(keysPerTxn) {
			keys = append(keys, fmt.Sprintf("%s%010d", prefix, txn*keysPerTxn+i))
		}
		return c.clients[txn%clients].putAll(ctx, keys, value)
	})
	return err
}

// restart stops a follower with the signal and starts it again. It returns the time from the start
// of the new process until the node is ready.
func (c *cluster) restart(ctx context.Context, signal syscall.Signal) (time.Duration, error) {
	leader, err := c.leader(ctx)
	if err != nil {
		return 0, err
	}
	at := 0
	if c.nodes[at] == leader {
		at++
	}
	if err := c.nodes[at].stop(signal); err != nil {
		return 0, err
	}
	return c.startAgain(ctx, at)
}

// startAgain starts a node that has exited, and returns the time until it is ready.
func (c *cluster) startAgain(ctx context.Context, at int) (time.Duration, error) {
	begin := time.Now()
	n, err := c.nodes[at].restart()
	if err != nil {
		return 0, err
	}
	c.nodes[at] = n
	return timeUntilSuccess(ctx, begin, func(ctx context.Context) error { return c.clients[0].checkReady(ctx, c.endpoints[at]) })
}

// timeUntilSuccess retries a request until it succeeds, and returns the time elapsed since begin.
func timeUntilSuccess(ctx context.Context, begin time.Time, request func(ctx context.Context) error) (time.Duration, error) {
	err := retry(ctx, 0, func(ctx context.Context, _ int64) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		return request(ctx)
	})
	return time.Since(begin), err
}

// maxWriteLatency sends writes from 1 s before f starts until 1 s after f returns. It returns the
// maximum latency of those writes.
func (c *cluster) maxWriteLatency(ctx context.Context, f func(context.Context) error) (worst time.Duration, err error) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	done := make(chan error, 1)
	tick := time.NewTicker(probeInterval)
	defer tick.Stop()
	send := func(i int64) {
		begin := time.Now()
		failed := retry(ctx, i, c.put)
		mu.Lock()
		defer mu.Unlock()
		worst, err = max(worst, time.Since(begin)), errors.Join(err, failed)
	}
	wg.Go(func() {
		// Let the writes start first.
		time.Sleep(time.Second)
		// Retry f, because etcd can time out.
		failed := retry(ctx, 0, func(ctx context.Context, _ int64) error { return f(ctx) })
		time.Sleep(time.Second)
		done <- failed
	})
	for i := int64(0); ; i++ {
		wg.Go(func() { send(i) })
		select {
		case failed := <-done:
			wg.Wait()
			return worst, errors.Join(failed, err)
		case <-tick.C:
		}
	}
}
