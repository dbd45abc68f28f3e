package engine_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestNodeWithoutForwardingIsNotAskedToForward(t *testing.T) {
	f := newFakeCluster(t, 2)
	f.SetLeader("n2")
	c := f.open(WithPinnedEndpoints(f.Nodes[0].Addr))
	_, err := c.Put(within(t, 100*time.Millisecond), "k", nil)
	require.Error(t, err)
	require.Empty(t, f.Requests((*kvoncev1.Request).GetForward))
}

func TestClientReturnsToAnAddressThatFailedIfForwardingDoesNotWork(t *testing.T) {
	f := newFakeCluster(t, 2)
	f.Nodes[0].OffersForwarding = true
	f.SetLeader("n2")
	f.Nodes[1].Stop()
	c := f.open(WithEndpoints(f.Nodes[0].Addr), engine.WithCheckInterval(time.Hour)) // no search in the background
	_, err := c.Put(within(t, 200*time.Millisecond), "k", nil)
	require.Error(t, err)
	f.Nodes[1].Start()
	_, err = c.Put(testCtx(t), "k", nil)
	require.NoError(t, err)
}
