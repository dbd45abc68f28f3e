package node

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestStatusReportsDiskSpace(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 1)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	require.Eventually(t, func() bool {
		s := c.nodes[0].node.Service().Describe().GetStorage()
		return s.GetDiskFreeBytes() > 0 && s.GetDiskFreeBytes() <= s.GetDiskTotalBytes()
	}, testTimeout, 20*time.Millisecond)
}

func TestDiskSpaceIsUnknownIfItCannotBeMeasured(t *testing.T) {
	n := &Node{config: Config{DataDir: filepath.Join(t.TempDir(), "missing")}}
	_, total := n.diskSpace()
	require.Zero(t, total)
}
