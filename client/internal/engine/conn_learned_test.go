package engine_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/testclient"
)

func TestRedirectToAConfiguredEndpointOfAnotherCluster(t *testing.T) {
	f := newFakeCluster(t, 2)
	f.SetLeader("n2")
	f.Nodes[1].Wrong = true
	c := f.open()
	_, err := c.Put(within(t, 100*time.Millisecond), "k", nil)
	require.Error(t, err)
	require.Empty(t, f.Requests(fake.IsWrite))
}

func TestRestoredClusterIsFollowedOnlyAtAConfiguredEndpoint(t *testing.T) {
	synctest.Test(t, testRestoredClusterIsFollowedOnlyAtAConfiguredEndpoint)
}

func testRestoredClusterIsFollowedOnlyAtAConfiguredEndpoint(t *testing.T) {
	f := newFakeCluster(t, 2)
	f.SetLeader("n2")
	c := f.open(WithEndpoints(f.Nodes[0].Addr))
	_, err := c.Put(testCtx(t), "k", nil)
	require.NoError(t, err)
	cluster := func() string { return string(testclient.DriverOf(c).ClusterID()) }
	original := cluster()

	f.Nodes[1].Stop()
	f.Nodes[1].Copied.Store(true)
	f.Nodes[1].Start()
	_, err = c.Put(within(t, 2*engine.HintCooldown), "k", nil)
	require.Error(t, err)
	require.Equal(t, original, cluster())

	f.Nodes[0].Stop()                            // as if a load balancer were restarted
	go func() { _ = put(t.Context(), c, "k") }() // An idle client would not reconnect.
	require.Never(t, func() bool { return cluster() != original }, time.Second, time.Millisecond)

	f.Nodes[0].Copied.Store(true)
	f.Nodes[0].Start()
	require.Eventually(t, func() bool { return cluster() != original }, testTimeout, time.Millisecond)
}
