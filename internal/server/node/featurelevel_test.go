package node

import (
	"fmt"
	"os"
	"path/filepath"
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

func TestHoldAboveTheSupportedLevelIsRejected(t *testing.T) {
	c := newNetCluster(t, 1).nodes[0].config
	c.HoldLevel = 30
	require.ErrorContains(t, c.validate(), "--hold-feature-level is 30")
}
