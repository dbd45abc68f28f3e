package sim

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// leaderRate is the number of messages that the leader of these tests applies in a second.
const leaderRate = 10_000

// floodWithBatches keeps batches in flight until the test ends. It returns a function that measures
// the messages per second over a period.
func floodWithBatches(w *world, c *client.Client, inFlight int) (rate func(time.Duration) float64) {
	w.leader().slow(time.Second / leaderRate)
	items := make([]client.BatchItem, 500)
	for i := range items {
		items[i].Message = client.Message{Key: fmt.Sprint(i), Body: []byte("body")}
	}
	var done atomic.Int64
	for range inFlight {
		go func() {
			for assert.NoError(w.t, c.Consumer("bulk").ProcessBatch(w.t.Context(), items)[0].Err) {
				done.Add(int64(len(items)))
			}
		}()
	}
	return func(d time.Duration) float64 {
		before := done.Load()
		time.Sleep(d)
		return float64(done.Load()-before) / d.Seconds()
	}
}

func putLatency(w *world, c *client.Client) time.Duration {
	began := time.Now()
	_, err := c.Put(w.t.Context(), "key", nil)
	require.NoError(w.t, err)
	return time.Since(began)
}

func slowFollowerWarning(m *member) string {
	for _, warning := range m.status().GetWarnings() {
		if warning.GetName() == "follower_slow" {
			return warning.GetMessage()
		}
	}
	return ""
}

// requireLeaseKept calls start under a lease of 2 s, whose renewals wait behind the client's writes.
func requireLeaseKept(w *world, c *client.Client, start func()) {
	leased := c.Consumer("leased", client.WithLease(2*time.Second), client.WithExtension())
	_, err := leased.Handle(w.t.Context(), client.Message{Key: time.Now().String(), Body: []byte("body")},
		func(ctx context.Context, _ *client.Work) ([]byte, error) {
			time.Sleep(2 * time.Second) // The first term of a lease is not paced at all.
			start()
			time.Sleep(3 * time.Second)
			return nil, context.Cause(ctx)
		})
	require.NoError(w.t, err)
}

func TestPacingSparesARenewalThatWaitsInTheClient(t *testing.T) {
	slow.Test(t)
	simulate(t, func(w *world) {
		c := w.client()
		w.followers()[0].slowBy(func([]byte) time.Duration { return time.Minute })
		putLatency(w, c)
		time.Sleep(time.Second)
		for puts, size := range map[int]int{12_000: 1, 60: 900_000} {
			requireLeaseKept(w, c, func() {
				for range puts {
					go func() {
						_, err := c.Put(w.t.Context(), "key", make([]byte, size))
						assert.NoError(w.t, err)
					}()
				}
			})
		}
	})
}

func TestRestartedFollowerThatNeverCatchesUpIsNamed(t *testing.T) {
	slow.Test(t)
	simulate(t, func(w *world) {
		c, leader, follower := w.client(), w.leader(), w.followers()[0]
		write := func(seconds int) {
			for range seconds {
				putLatency(w, c)
				time.Sleep(time.Second)
			}
		}
		w.crash(follower)
		follower.slow(2 * time.Second)
		write(3)
		w.start(follower)
		write(50)
		require.Empty(w.t, slowFollowerWarning(leader))
		write(30)
		require.Contains(w.t, slowFollowerWarning(leader), follower.id)
	})
}

func TestSlowFollowersBuildNoBacklog(t *testing.T) {
	slow.Test(t)
	simulate(t, func(w *world) {
		for _, m := range w.followers() {
			m.slow(3 * time.Second / leaderRate)
		}
		c := w.client()
		putLatency(w, c)
		require.Greater(w.t, floodWithBatches(w, w.client(), 2)(5*time.Second), 0.9*leaderRate/3)
		w.crash(w.leader())
		require.Less(w.t, putLatency(w, c), 3*time.Second)
	})
}

func TestSickFollowerSlowsOnlyBulkWork(t *testing.T) {
	slow.Test(t)
	simulate(t, func(w *world) {
		leader, sick, bulk, light := w.leader(), w.followers()[0], w.client(), w.client()
		putLatency(w, light)
		sick.slow(10 * time.Millisecond)
		rate := floodWithBatches(w, bulk, 4)
		time.Sleep(2 * time.Second)
		require.InDelta(w.t, 2000, rate(5*time.Second), 500)
		require.Contains(w.t, slowFollowerWarning(leader), sick.id+" cannot")
		for range 50 {
			require.Less(w.t, putLatency(w, light), 150*time.Millisecond)
		}

		requireLeaseKept(w, bulk, func() {})
		fixed := bulk.Consumer("fixed", client.WithLease(2*time.Second))
		_, err := fixed.Handle(w.t.Context(), client.Message{Key: "key", Body: []byte("body")},
			func(ctx context.Context, _ *client.Work) ([]byte, error) {
				for range 4 {
					putLatency(w, bulk)
				}
				return nil, context.Cause(ctx)
			})
		require.NoError(w.t, err, "a handler's own writes must not outlast its lease")

		w.isolate(sick)
		time.Sleep(4 * time.Second) // for the silence, a query that times out, and the wait for the next entry
		require.Greater(w.t, rate(time.Second), 0.7*leaderRate, "a silent follower does not count")
		leader.slow(time.Millisecond) // only to save CPU time
		w.await("the warning to clear", func() bool { return slowFollowerWarning(leader) == "" })
	})
}

func TestRestartedFollowerCountsOnceItHasCaughtUp(t *testing.T) {
	slow.Test(t)
	simulate(t, func(w *world) {
		follower, rate := w.followers()[0], floodWithBatches(w, w.client(), 2)
		time.Sleep(time.Second)
		w.crash(follower)
		follower.slow(3 * time.Second / leaderRate)
		w.start(follower)
		require.Greater(w.t, rate(3*time.Second), 0.8*leaderRate)

		follower.slow(0)
		w.awaitReady()
		time.Sleep(time.Second)
		follower.slow(3 * time.Second / leaderRate)
		require.Less(w.t, rate(3*time.Second), 0.6*leaderRate)
	})
}

func TestLockIsKeptThroughAFollowerThatIsBehind(t *testing.T) {
	simulate(t, func(w *world) {
		ctx, follower := w.t.Context(), w.followers()[0]
		lock, err := w.client(w.through(follower.address)...).Lock(ctx, "lock", client.LockTTL(2*time.Second))
		require.NoError(w.t, err)
		follower.slowBy(func([]byte) time.Duration { return time.Minute })
		time.Sleep(6 * time.Second)
		require.NoError(w.t, context.Cause(lock.Context()))

		// The SDKs read a lock's queue in this way.
		read := func(r *kvoncev1.Range) *kvoncev1.Response {
			m := &kvoncev1.Read{Kind: &kvoncev1.Read_Range{Range: r}}
			return follower.process.Load().node.Service().Call(ctx, &kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: m}})
		}
		page := &kvoncev1.Range{KeysOnly: true, Limit: 32}
		require.Len(w.t, read(page).GetRead().GetKvs(), 1)
		for _, large := range []*kvoncev1.Range{{KeysOnly: true}, {Limit: 1}} {
			require.Equal(w.t, kvoncev1.Code_NOT_READY, read(large).GetCode(), "a large read stays on the follower")
		}

		_, err = w.client().Delete(ctx, lock.Key())
		require.NoError(w.t, err)
		require.Empty(w.t, read(page).GetRead().GetKvs())
		time.Sleep(time.Second)
		require.ErrorContains(w.t, context.Cause(lock.Context()), "deleted")
	})
}
