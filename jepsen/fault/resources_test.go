//go:build linux

package fault_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/fault"
)

func TestSecondHealDoesNotRestoreAnOldFileLimit(t *testing.T) {
	e := start(t)
	nodes, f := e.Cluster.Nodes(), fault.FewFiles(fault.Everyone)
	require.NoError(t, f.Inject(t.Context(), e, nodes))
	require.NoError(t, f.Heal(t.Context(), e, nodes))

	const later = 777
	_, err := nodes[0].LimitFiles(later)
	require.NoError(t, err)
	require.NoError(t, f.Heal(t.Context(), e, nodes))
	limit, err := nodes[0].LimitFiles(later)
	require.NoError(t, err)
	require.EqualValues(t, later, limit)
}
