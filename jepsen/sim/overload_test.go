package sim

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// The limits are loose, because runs differ. The tests of package client have exact ones.
func TestTwiceTheCapacityMostlySucceedsOrIsNotApplied(t *testing.T) {
	slow.Test(t)
	const capacity, seconds = 1000, 10
	for _, size := range []int{1, 16} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			simulate(t, func(w *world) {
				clients := make([]*client.Client, size)
				for i := range clients {
					clients[i] = w.client(client.WithEagerRegistration())
				}
				w.leader().slow(time.Second / capacity)
				applied, unknown := offerIncrements(w, clients, 2*capacity, seconds)
				w.t.Logf("%d increments succeeded, and %d are unknown", applied, unknown)
				require.Greater(w.t, float64(applied), 0.5*capacity*seconds)
				require.Less(w.t, float64(unknown), 0.7*capacity*seconds)

				time.Sleep(5 * time.Second) // for the unknown writes, which continue in the background
				total, err := clients[0].Increment(w.t.Context(), "n", 1)
				require.NoError(w.t, err)
				require.Equal(w.t, applied+unknown+1, total.Value, "a write that was reported as not applied must not run")
			})
		})
	}
}

// offerIncrements starts increments with a timeout of 1 s at a fixed rate, and counts their outcomes.
func offerIncrements(w *world, clients []*client.Client, rate, seconds int) (applied, unknown int64) {
	const perStep = 20
	outcomes := map[client.Outcome]*atomic.Int64{client.Applied: {}, client.NotApplied: {}, client.Unknown: {}}
	var callers sync.WaitGroup
	for i := range rate * seconds {
		if i%perStep == 0 {
			time.Sleep(perStep * time.Second / time.Duration(rate))
		}
		callers.Go(func() {
			ctx, cancel := context.WithTimeout(w.t.Context(), time.Second)
			defer cancel()
			_, err := clients[i%len(clients)].Increment(ctx, "n", 1)
			outcomes[client.OutcomeOf(err)].Add(1)
		})
	}
	callers.Wait()
	return outcomes[client.Applied].Load(), outcomes[client.Unknown].Load()
}

// slowWrites is the capacity of the cluster of workersOfSlowCluster, in writes per second.
const slowWrites = 250

// workersOfSlowCluster returns clients whose writes the leader has measured. It would otherwise put
// seconds of their work into its first entry.
func workersOfSlowCluster(w *world) (workers []*client.Client) {
	w.leader().slow(time.Second / slowWrites)
	for range 3 {
		worker := w.client()
		for range 10 {
			_, err := worker.Put(w.t.Context(), "warm-up", nil)
			require.NoError(w.t, err)
		}
		workers = append(workers, worker)
	}
	return workers
}

func TestDefaultHandlerWorksOffABurstOnASlowCluster(t *testing.T) {
	slow.Test(t)
	const messages = 1000
	simulate(t, func(w *world) {
		burst := workload.Burst{Workers: workersOfSlowCluster(w), Messages: messages}
		result, err := burst.Run(w.t.Context(), 90*time.Second)
		require.NoError(w.t, err)
		require.Zero(w.t, result.Failures, result.LastError)
		require.Equal(w.t, messages, result.Applied)
		require.Greater(w.t, result.LongestGrant, 5*time.Second, "a grant outwaits the shortest default lease")
		// The first leases are short, and can expire while their completions wait behind the burst.
		require.Less(w.t, result.Runs, messages*3/2)
	})
}

func TestDefaultHandlerKeepsItsRateUnderFiveTimesTheCapacity(t *testing.T) {
	slow.Test(t)
	const capacity, seconds = slowWrites / 2, 10 // Each message takes two writes.
	simulate(t, func(w *world) {
		var consumers []*client.Consumer
		for _, worker := range workersOfSlowCluster(w) {
			consumers = append(consumers, worker.Consumer("c"))
		}
		var handled atomic.Int64
		var callers sync.WaitGroup
		for i := range 5 * capacity * seconds {
			time.Sleep(time.Second / (5 * capacity))
			callers.Go(func() {
				_, err := consumers[i%len(consumers)].Handle(w.t.Context(), client.Message{Key: fmt.Sprint(i)}, doNothing)
				assert.NoError(w.t, err)
				handled.Add(1)
			})
		}
		assert.Greater(w.t, float64(handled.Load()), 0.8*capacity*seconds)
		callers.Wait()
	})
}

func doNothing(context.Context, *client.Work) ([]byte, error) { return nil, nil }
