package replica_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
)

func TestNewClusterAcceptsRequestsOnlyAtTheMinimumLevel(t *testing.T) {
	Run(t, 3, Slowly, func(t *testing.T, c *Cluster) {
		require.GreaterOrEqual(t, c.Leader().View().Level(), uint64(fsm.MinServingLevel))
	})
}

func TestOldLogRisesToTheMinimumLevelWithoutAnAbsentMember(t *testing.T) {
	for level := uint64(1); level < fsm.MinServingLevel; level++ {
		t.Run(fmt.Sprint("level ", level), func(t *testing.T) {
			configure := func(m *Node) {
				WithOldLog(level, "k")(m)
				Slowly(m)
			}
			Run(t, 3, configure, func(t *testing.T, c *Cluster) {
				absent := c.Nodes[2]
				absent.Unheard.Store(true)
				c.Crash(absent)

				leader := c.Leader()
				require.EqualValues(t, fsm.MinServingLevel, leader.View().Level())
				require.Equal(t, "old", Value(t, leader, "k"))

				c.Start(absent)
				require.Eventually(t, func() bool { return absent.View().CanServe() }, time.Minute, time.Millisecond)
				require.Equal(t, "old", Value(t, absent, "k"))
			})
		})
	}
}
