//go:build linux

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/planted"
	"github.com/kvonce/kvonce/jepsen/scenario"
)

// Each planted fault names a test or scenario that exists.
func TestEveryPlantedFaultRefersToExistingTestOrScenario(t *testing.T) {
	faults, err := planted.Faults()
	require.NoError(t, err)
	for _, f := range faults {
		if f.Test == "" {
			require.NotNil(t, scenario.Named(f.Scenario), f.Name)
			continue
		}
		found := strings.Contains(testSource(t, f.Package), "\nfunc "+f.Test+"(t *testing.T) {")
		require.True(t, found, "%s: %s has no %s", f.Name, f.Package, f.Test)
	}
}

// testSource returns the concatenated source of a package's test files.
func testSource(t *testing.T, dir string) string {
	files, err := filepath.Glob(filepath.Join("../../..", dir, "*_test.go"))
	require.NoError(t, err)
	var all strings.Builder
	for _, f := range files {
		text, err := os.ReadFile(f)
		require.NoError(t, err)
		all.Write(text)
	}
	return all.String()
}
