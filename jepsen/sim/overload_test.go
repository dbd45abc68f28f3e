package sim

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/slow"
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
