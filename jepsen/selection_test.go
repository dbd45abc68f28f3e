//go:build linux

package jepsen_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/scenario"
)

// fullOnly lists the scenarios that only a full run includes. Each maps to a scenario or test that
// injects the same kind of fault in every CI run, in the notation of BUGS.md.
var fullOnly = map[string]string{
	"abuse":               "internal/localcluster.TestNodesSurviveRandomBytesOnEveryPort",
	"change-in-doubt":     "client.TestG4MembershipChangeReportsItsOutcome",
	"damaged-files":       "internal/node.TestNodeWithCorruptLogDoesNotStart",
	"delays":              "jepsen/cluster.TestLoopbackSupportsDelayAndResetButNotLoss",
	"older-copy":          "internal/node.TestG2OutdatedDataDirectoryIsRejected",
	"pause-leader":        "scenario:paused-holders",
	"power-cut":           "scenario:archive-disks",
	"recovery":            "scenario:archive-transfer",
	"restart-all":         "internal/localcluster.TestG1DataSurvivesFullClusterRestart",
	"rolling-replacement": "scenario:membership",
	"snapshot-install":    "scenario:watch-resets",
	"stranger":            "client.TestClientDoesNotSwitchClustersDuringAnOutage",
}

// selected reports whether this run includes a scenario. Unless the run is full, it upgrades only
// from the releases that have the current or the previous feature level. The tests in
// internal/testkit/released cover the data and the clients of all releases.
func selected(s *scenario.Scenario) bool {
	if slow.Full() {
		return true
	}
	if s.Released {
		return released.Levels[s.From] >= fsm.FeatureLevel-1
	}
	return fullOnly[s.Name] == ""
}

func selection() []*scenario.Scenario {
	return slices.DeleteFunc(scenario.All(), func(s *scenario.Scenario) bool { return !selected(s) })
}

func TestOmittedScenariosHaveASubstitute(t *testing.T) {
	for name, substitute := range fullOnly {
		require.NotNil(t, scenario.Named(name), name)
		if other, ok := strings.CutPrefix(substitute, "scenario:"); ok {
			require.NotNil(t, scenario.Named(other), substitute)
			require.NotContains(t, fullOnly, other)
			continue
		}
		dir, test, _ := strings.Cut(substitute, ".")
		require.True(t, testNames(t, dir)[test], substitute)
	}
}
