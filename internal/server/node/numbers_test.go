package node

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm"
	"github.com/stretchr/testify/require"
)

// Concurrent sellers sell exactly the available stock, whether they use a comparison or an
// increment with a lower bound.
func TestConcurrentDecrementsDoNotOversell(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 1)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	require.Eventually(t, func() bool {
		s, err := c.nodes[0].status(t.Context())
		return err == nil && s.GetFeatureLevel() == fsm.FeatureLevel
	}, testTimeout, 20*time.Millisecond)
	k, ctx := c.open(), testContext(t)
	const stock = 25
	_, err := k.Increment(ctx, "stock", stock)
	require.NoError(t, err)
	var sold atomic.Int64
	var sellers sync.WaitGroup
	sell := func(one func() bool) {
		sellers.Go(func() {
			for one() {
				sold.Add(1)
			}
		})
	}
	for range 4 {
		sell(func() bool {
			_, err := k.IncrementWithMin(ctx, "stock", -1, 0)
			if err != nil && (!errors.Is(err, client.ErrBelowMin) || client.OutcomeOf(err) != client.NotApplied) {
				t.Error(err)
			}
			return err == nil
		})
		sell(func() bool {
			r, err := k.Txn().If(client.Number("stock").Greater(0)).Then(client.OpIncrement("stock", -1)).Commit(ctx)
			if err != nil {
				t.Error(err)
			}
			return r.Succeeded
		})
	}
	sellers.Wait()
	require.EqualValues(t, stock, sold.Load())
	left, err := k.Get(ctx, "stock")
	require.NoError(t, err)
	require.Equal(t, "0", string(left.Value))
}
