package health

import (
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
)

func TestOnlyAMemberOfThisVersionHoldsTheFeatureLevel(t *testing.T) {
	entry := fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemGenesis, Genesis: fsm.Genesis{Settings: fsm.DefaultSettings()}}}}
	var members raft.Configuration
	for _, n := range []fsm.Node{
		{ID: "current", Version: "new", FeatureLevel: fsm.FeatureLevel},
		{ID: "holder", Version: "new", FeatureLevel: fsm.FeatureLevel - 1},
		{ID: "outdated", Version: "old", FeatureLevel: fsm.FeatureLevel - 1},
	} {
		entry.Items = append(entry.Items, fsm.Item{Kind: fsm.ItemNode, Node: n})
		members.Servers = append(members.Servers, raft.Server{ID: raft.ServerID(n.ID)})
	}
	view := fsm.New()
	_, err := view.Apply(1, 1, entry.Encode(nil))
	require.NoError(t, err)

	warnings := HoldWarnings(view, members, "new")
	require.Len(t, warnings, 1)
	require.Regexp(t, `held at \d+ by holder; .*--hold-feature-level 0`, warnings[0].Message)
}
