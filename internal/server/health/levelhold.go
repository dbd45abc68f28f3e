package health

import (
	"fmt"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
)

// HoldWarnings names the members that hold the feature level. Such a member runs the same version
// as this node, but advertises a lower level. The replicated records also cover members that are
// down.
func HoldWarnings(view *fsm.State, members raft.Configuration, version string) []Warning {
	var holders []string
	level := uint64(fsm.FeatureLevel)
	for _, s := range members.Servers {
		if n, ok := view.Node(string(s.ID)); ok && n.Version != "" && n.Version == version && n.FeatureLevel < fsm.FeatureLevel {
			holders, level = append(holders, n.ID), min(level, n.FeatureLevel)
		}
	}
	if len(holders) == 0 {
		return nil
	}
	return []Warning{{Name: "feature_level_held", Message: fmt.Sprintf("the feature level is held at %d by %s; "+
		"once you no longer need to downgrade, restart each of those nodes with --hold-feature-level 0 to enable level %d",
		level, strings.Join(holders, ", "), fsm.FeatureLevel)}}
}
