package replica_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
)

func TestLeaderCountsUnreachableMembers(t *testing.T) {
	t.Parallel()
	Replay(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		dead, follower := c.Others(l)[0], c.Others(l)[1]
		await := func(n int) {
			t.Helper()
			require.Eventually(t, func() bool { return l.Stats().UnreachableMembers == n }, 5*time.Minute, time.Second)
		}
		await(0)
		c.Crash(dead)
		await(1)
		require.Zero(t, follower.Stats().UnreachableMembers)
		c.Start(dead)
		await(0)
	})
}
