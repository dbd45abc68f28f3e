package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
)

func TestNewClusterIsReadyOnlyAtTheCurrentFeatureLevel(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 3} {
		c := newNetCluster(t, size)
		c.start(c.nodes...)
		for _, m := range c.nodes {
			c.ready(m)
			require.EqualValues(t, fsm.FeatureLevel, m.node.Service().Describe().GetFeatureLevel(), m.config.ID)
		}
	}
}
