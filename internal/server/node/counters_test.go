package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestRevisionsIncreaseWhenOneBackupIsRestoredRepeatedly(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	var file []byte
	var last uint64
	for _, token := range []string{"", "a", "b", "c", "d"} {
		c := newNetCluster(t, 1)
		if file != nil {
			c.restore(file, token)
		}
		c.start(c.nodes...)
		c.ready(c.nodes...)
		if file == nil {
			file = c.nodes[0].backup(t)
		}
		require.GreaterOrEqual(t, c.call(memcluster.Get("k")).GetRead().GetRevision(), last)
		revision := c.call(memcluster.Put("k", "v")).GetCommand().GetRevision()
		require.Greater(t, revision, last)
		last = revision
		require.NoError(t, c.halt(c.nodes[0]))
	}
}
