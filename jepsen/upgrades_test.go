//go:build linux

package jepsen_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/jepsen/scenario"
)

// The latest release can have the current feature level, and an upgrade from it then raises nothing.
func TestEveryRunHasAnUpgradeThatRaisesTheFeatureLevel(t *testing.T) {
	require.True(t, slices.ContainsFunc(selection(), func(s *scenario.Scenario) bool {
		return s.From != "" && released.Levels[s.From] < fsm.FeatureLevel
	}))
}
