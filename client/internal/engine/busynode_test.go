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
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// withBusyNode runs a test with a registered client whose node handles keepalives as given, and
// responds to nothing else.
func withBusyNode(t *testing.T, keepalive fake.Action, test func(*testing.T, *fakeCluster, *Client)) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.open()
		require.NoError(t, put(testCtx(t), c, "k"))
		f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
			if fake.IsKeepalive(r) {
				return keepalive
			}
			return fake.Ignore
		})
		test(t, f, c)
	})
}

func currentStream(c *Client) <-chan struct{} { return testclient.DriverOf(c).State().Stream }

// requireLeavesAfter checks that the client gives up its stream at the first check after the limit.
func requireLeavesAfter(t *testing.T, c *Client, limit time.Duration) {
	t.Helper()
	began := time.Now()
	select {
	case <-currentStream(c):
	case <-time.After(time.Minute):
	}
	require.GreaterOrEqual(t, time.Since(began), limit)
	require.LessOrEqual(t, time.Since(began), limit+engine.CheckInterval)
}

func TestWriteWaitsForABusyNodeUntilTheResponseLimit(t *testing.T) {
	withBusyNode(t, fake.Serve, func(t *testing.T, f *fakeCluster, c *Client) {
		go func() { _ = put(t.Context(), c, "k") }()
		requireLeavesAfter(t, c, 15*time.Second)
		require.LessOrEqual(t, len(f.Requests(fake.IsKeepalive)), 16, "at most one probe per second")
	})
}

func TestOnlyACommittedProbeExtendsTheWait(t *testing.T) {
	for name, keepalive := range map[string]fake.Action{"silent": fake.Ignore, "refusing": fake.Reject(kvoncev1.Code_BUSY)} {
		t.Run(name, func(t *testing.T) {
			withBusyNode(t, keepalive, func(t *testing.T, _ *fakeCluster, c *Client) {
				go func() { _ = put(t.Context(), c, "k") }()
				requireLeavesAfter(t, c, 2*time.Second)
			})
		})
	}
}

func TestClientLeavesABusyNodeThatStopsCommitting(t *testing.T) {
	withBusyNode(t, fake.Serve, func(t *testing.T, f *fakeCluster, c *Client) {
		go func() { _ = put(t.Context(), c, "k") }()
		require.Eventually(t, func() bool { return len(f.Requests(fake.IsKeepalive)) == 4 }, time.Minute, time.Millisecond)
		f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Ignore })
		requireLeavesAfter(t, c, 2*time.Second)
	})
}

func TestProbesDoNotExtendTheWaitOfARead(t *testing.T) {
	withBusyNode(t, fake.Serve, func(t *testing.T, _ *fakeCluster, c *Client) {
		go func() { _ = put(t.Context(), c, "k") }()
		time.Sleep(4 * time.Second)
		go func() { _, _ = c.Get(t.Context(), "k") }()
		requireLeavesAfter(t, c, 2*time.Second)
	})
}

func TestNoProbeIsSentWithoutAPendingWrite(t *testing.T) {
	withBusyNode(t, fake.Serve, func(t *testing.T, f *fakeCluster, c *Client) {
		time.Sleep(5 * time.Second)
		go func() { _, _ = c.Get(t.Context(), "k") }()
		requireLeavesAfter(t, c, 2*time.Second)
		require.Empty(t, f.Requests(fake.IsKeepalive))
	})
}

// Probes replace the regular keepalives, so they must also satisfy the shorter limit of a key's owner.
func TestOwnerOfAnEphemeralKeyStaysOnABusyNode(t *testing.T) {
	for _, ttl := range []time.Duration{5 * time.Second, 10 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			c := f.open(WithTTL(ttl))
			require.NoError(t, put(testCtx(t), c, "k"))
			testclient.DriverOf(c).MarkOwner()
			f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action { return fake.Action{Apply: fake.IsKeepalive(r)} })
			go func() { _ = put(t.Context(), c, "k") }()
			requireLeavesAfter(t, c, 15*time.Second)
		})
	}
}
