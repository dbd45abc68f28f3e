//go:build linux

package fault_test

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/workload"
)

// The leader waits for this snapshot longer than other faults may take to have an effect.
func TestLateSnapshotIsConfirmedWithALargeSnapshot(t *testing.T) {
	slow.FullOnly(t)
	e := startNodes(t, 3, "--trailing-entries=0")
	e.Random = rand.New(rand.NewPCG(1, 1))
	ctx := t.Context()
	c, err := client.Open(ctx, e.Cluster.ClientOptions()...)
	require.NoError(t, err)
	incompressible := make([]byte, 300<<10)
	_, _ = rand.NewChaCha8([32]byte{}).Read(incompressible) // It never fails.
	_, err = c.Put(ctx, "large", incompressible)
	require.NoError(t, err)

	var writer sync.WaitGroup
	t.Cleanup(writer.Wait)
	writer.Go(func() {
		for ; ctx.Err() == nil; workload.Sleep(ctx, 50*time.Millisecond) {
			_, _ = c.Increment(ctx, "n", 1) // The writes only make the follower lag.
		}
		_ = c.Close(context.Background())
	})

	require.NoError(t, fault.LateSnapshot().For(ctx, e, 0))
	_, events := e.Recorder.History()
	confirmed := func(e history.Event) bool { return e.Type == history.FaultConfirmed }
	require.True(t, slices.ContainsFunc(events, confirmed), "%+v", events)
}
