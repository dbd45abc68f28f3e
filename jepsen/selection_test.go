//go:build linux

package jepsen_test

import (
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/scenario"
)

// simulated lists the scenarios that only disturb the network, and whose planted faults jepsen/sim
// catches. Only the full run repeats them with real processes.
var simulated = []string{"dropped-answers", "partitions", "delays"}

// extendedVariable is set by ".ci/run --all", and adds the scenarios in extended. They need the whole
// machine.
const extendedVariable = "KVONCE_EXTENDED_TESTS"

var extended = []string{"fleet"}

func isExtended(s *scenario.Scenario) bool { return slices.Contains(extended, s.Name) }

func isSimulated(s *scenario.Scenario) bool { return slices.Contains(simulated, s.Name) }

// scenariosOnEachCommit does not depend on the environment, so a full run checks the same list.
func scenariosOnEachCommit() []*scenario.Scenario {
	return slices.DeleteFunc(scenario.All(), isSimulated)
}

// selection returns the scenarios that this run includes.
func selection() []*scenario.Scenario {
	if slow.Full() {
		return scenario.All()
	}
	if os.Getenv(extendedVariable) == "" {
		return slices.DeleteFunc(scenariosOnEachCommit(), isExtended)
	}
	return scenariosOnEachCommit()
}

func TestRaceDetectorRunsInAScenarioOnEachCommit(t *testing.T) {
	require.True(t, slices.ContainsFunc(scenariosOnEachCommit(), func(s *scenario.Scenario) bool { return s.Race }),
		"no scenario runs nodes that are built with the race detector")
}
