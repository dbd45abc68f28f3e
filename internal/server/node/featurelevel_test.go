package node

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// When all nodes support a feature level, the cluster upgrades to that level automatically. Older
// versions can then no longer open the nodes' data directories.
func TestNewClusterReachesCurrentFeatureLevel(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	for _, m := range c.nodes {
		require.Eventually(t, func() bool {
			s, err := m.status(t.Context())
			return err == nil && s.GetFeatureLevel() == fsm.FeatureLevel
		}, testTimeout, 20*time.Millisecond)
		b, err := os.ReadFile(filepath.Join(m.config.DataDir, identityFile))
		require.NoError(t, err)
		require.Contains(t, string(b), fmt.Sprintf(`"feature_level": %d`, fsm.FeatureLevel))
	}
	require.NoError(t, c.halt(c.nodes[0]))
	c.start(c.nodes[0])
	c.ready(c.nodes[0])
}

// One member's hold is enough, whichever node leads, and every node reports it.
func TestOneMemberHoldsTheFeatureLevel(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := newNetCluster(t, 3)
	holder := c.nodes[2]
	holder.config.HoldLevel = 3
	c.start(c.nodes...)
	requireLevel := func(level uint32, held bool) {
		t.Helper()
		c.ready(c.nodes...)
		for _, m := range c.nodes {
			require.Eventually(t, func() bool {
				s, err := m.status(t.Context())
				return err == nil && s.GetFeatureLevel() == level && held == strings.Contains(s.String(), "held at 3 by n3")
			}, testTimeout, poll, m.config.ID)
		}
	}
	requireLevel(3, true)
	require.NoError(t, c.halt(holder))
	holder.config.HoldLevel = 0
	c.start(holder)
	requireLevel(fsm.FeatureLevel, false)
}

func TestHoldAboveTheSupportedLevelIsRejected(t *testing.T) {
	c := newNetCluster(t, 1).nodes[0].config
	c.HoldLevel = 30
	require.ErrorContains(t, c.Validate(), "--hold-feature-level is 30")
}

func TestHoldRejectsQuotasThatWouldPreventADowngrade(t *testing.T) {
	c := newNetCluster(t, 1).nodes[0].config
	c.Settings[fsm.InboxRecords] = 2e9
	require.NoError(t, c.Validate())
	c.HoldLevel = 4
	require.ErrorContains(t, c.Validate(), "must be at most 1000000000 with --hold-feature-level 4")
}
