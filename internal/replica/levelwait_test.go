package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
)

func TestFeatureLevelUpgradeIsExpectedUnlessAMemberRunsAnOlderVersion(t *testing.T) {
	members := raft.Configuration{Servers: []raft.Server{{ID: "n1"}, {ID: "n2"}, {ID: "n3"}}}
	hello := func(id string, level uint64) []fsm.Node { return []fsm.Node{{ID: id, FeatureLevel: level}} }
	require.True(t, mayUpgradeLevel(stateWith(t, 2), members, nil), "new cluster")
	require.False(t, mayUpgradeLevel(stateWith(t, 2, 2, 1), members, nil), "rolling upgrade")
	require.True(t, mayUpgradeLevel(stateWith(t, 2, 2, 1), members, hello("n3", 2)), "last node upgraded")
	require.False(t, mayUpgradeLevel(stateWith(t, 2, 2, 2), members, hello("n3", 1)), "node rolled back")
	require.True(t, mayUpgradeLevel(stateWith(t, 2, 2, 2), members, hello("n4", 1)), "old node that is no member")
}

func TestWaitingForFeatureLevelTimesOutAndIsNotRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pending := func() bool { return true }
		var memberDown, upgrade levelWait
		require.True(t, memberDown.continues(pending))
		<-time.After(levelTimeout)
		require.False(t, memberDown.continues(pending))

		require.False(t, upgrade.continues(func() bool { return false }))
		require.False(t, upgrade.continues(pending), "a ready node stays ready when the last one is upgraded")
	})
}
