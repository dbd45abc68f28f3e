package dedup

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
)

const (
	largePrefix = "many/"
	// probeInterval is the time between the writes that measure latency while a range is deleted.
	probeInterval = 2 * time.Millisecond
	// largeTimeout limits one system's round, which takes minutes on a busy machine.
	largeTimeout = 10 * time.Minute
)

func (b *benchmark) compareLargeData(ctx context.Context) error {
	return b.compareStores(ctx, fmt.Sprintf("With %d keys:", b.largeKeys), b.rounds, b.measureLargeData)
}

func (b *benchmark) measureLargeData(ctx context.Context, c *cluster.Cluster, report func(string, float64)) error {
	ctx, cancel := context.WithTimeout(ctx, largeTimeout)
	defer cancel()
	if err := c.FillPrefix(ctx, largePrefix, b.largeKeys, cluster.Value); err != nil {
		return err
	}
	report("Memory per node (MiB)", mebibytesPerNode(c))
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		took, err := restartFollower(ctx, c, signal)
		if err != nil {
			return err
		}
		report("Follower restart after "+unix.SignalName(signal)+" (s)", took.Seconds())
	}
	deleteAll := func(ctx context.Context) error { return c.Clients[0].DeletePrefix(ctx, largePrefix) }
	worst, err := maxWriteLatency(ctx, c, deleteAll)
	report("Maximum write latency while deleting all (ms)", harness.Milliseconds(worst))
	return err
}

// restartFollower stops a follower with the signal and starts it again. It returns the time from the
// start of the new process until the node is ready.
func restartFollower(ctx context.Context, c *cluster.Cluster, signal syscall.Signal) (time.Duration, error) {
	follower, err := c.Follower(ctx)
	if err != nil {
		return 0, err
	}
	if err := c.Nodes[follower].Stop(signal); err != nil {
		return 0, err
	}
	return c.Restart(ctx, follower)
}

// maxWriteLatency sends writes from 1 s before f starts until 1 s after f returns. It returns the
// maximum latency of those writes.
func maxWriteLatency(
	ctx context.Context, c *cluster.Cluster, f func(context.Context) error,
) (worst time.Duration, err error) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	done := make(chan error, 1)
	tick := time.NewTicker(probeInterval)
	defer tick.Stop()
	send := func(i int64) {
		begin := time.Now()
		failed := harness.Retrying(c.Put)(ctx, i)
		mu.Lock()
		defer mu.Unlock()
		worst, err = max(worst, time.Since(begin)), errors.Join(err, failed)
	}
	wg.Go(func() {
		// Let the writes start first.
		time.Sleep(time.Second)
		// Retry f, because etcd can time out.
		failed := harness.Retry(ctx, f)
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
