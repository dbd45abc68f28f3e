package client

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// withBusyNode runs a test with a registered client whose node handles keepalives as given, and
// responds to nothing else.
func withBusyNode(t *testing.T, keepalive action, test func(*testing.T, *fakeCluster, *Client)) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.open()
		require.NoError(t, put(testCtx(t), c, "k"))
		f.setScript(func(_ *fakeNode, r *kvoncev1.Request) action {
			if isTouch(r) {
				return keepalive
			}
			return ignore
		})
		test(t, f, c)
	})
}

func currentStream(c *Client) <-chan struct{} { return driverOf(c).State().Stream }

// requireLeavesAfter checks that the client gives up its stream at the first check after the limit.
func requireLeavesAfter(t *testing.T, c *Client, limit time.Duration) {
	t.Helper()
	began := time.Now()
	select {
	case <-currentStream(c):
	case <-time.After(time.Minute):
	}
	require.GreaterOrEqual(t, time.Since(began), limit)
	require.LessOrEqual(t, time.Since(began), limit+CheckInterval)
}

func TestWriteWaitsForABusyNodeUntilTheResponseLimit(t *testing.T) {
	withBusyNode(t, serve, func(t *testing.T, f *fakeCluster, c *Client) {
		go func() { _ = put(t.Context(), c, "k") }()
		requireLeavesAfter(t, c, 15*time.Second)
		require.LessOrEqual(t, len(f.requests(isTouch)), 16, "at most one probe per second")
	})
}

func TestOnlyACommittedProbeExtendsTheWait(t *testing.T) {
	for name, keepalive := range map[string]action{"silent": ignore, "refusing": refuse(kvoncev1.Code_BUSY)} {
		t.Run(name, func(t *testing.T) {
			withBusyNode(t, keepalive, func(t *testing.T, _ *fakeCluster, c *Client) {
				go func() { _ = put(t.Context(), c, "k") }()
				requireLeavesAfter(t, c, 2*time.Second)
			})
		})
	}
}

func TestClientLeavesABusyNodeThatStopsCommitting(t *testing.T) {
	withBusyNode(t, serve, func(t *testing.T, f *fakeCluster, c *Client) {
		go func() { _ = put(t.Context(), c, "k") }()
		require.Eventually(t, func() bool { return len(f.requests(isTouch)) == 4 }, time.Minute, time.Millisecond)
		f.setScript(func(*fakeNode, *kvoncev1.Request) action { return ignore })
		requireLeavesAfter(t, c, 2*time.Second)
	})
}

func TestProbesDoNotExtendTheWaitOfARead(t *testing.T) {
	withBusyNode(t, serve, func(t *testing.T, _ *fakeCluster, c *Client) {
		go func() { _ = put(t.Context(), c, "k") }()
		time.Sleep(4 * time.Second)
		go func() { _, _ = c.Get(t.Context(), "k") }()
		requireLeavesAfter(t, c, 2*time.Second)
	})
}

func TestNoProbeIsSentWithoutAPendingWrite(t *testing.T) {
	withBusyNode(t, serve, func(t *testing.T, f *fakeCluster, c *Client) {
		time.Sleep(5 * time.Second)
		go func() { _, _ = c.Get(t.Context(), "k") }()
		requireLeavesAfter(t, c, 2*time.Second)
		require.Empty(t, f.requests(isTouch))
	})
}

// Probes replace the regular keepalives, so they must also satisfy the shorter limit of a key's owner.
func TestOwnerOfAnEphemeralKeyStaysOnABusyNode(t *testing.T) {
	for _, ttl := range []time.Duration{5 * time.Second, 10 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			c := f.open(WithTTL(ttl))
			require.NoError(t, put(testCtx(t), c, "k"))
			driverOf(c).MarkOwner()
			f.setScript(func(_ *fakeNode, r *kvoncev1.Request) action { return action{apply: isTouch(r)} })
			go func() { _ = put(t.Context(), c, "k") }()
			requireLeavesAfter(t, c, 15*time.Second)
		})
	}
}
