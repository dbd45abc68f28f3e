//go:build unix

package main

import (
	"os/exec"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// The last release reads each of today's files of saved flags, and rejects an unknown flag in any of
// them. A new saved flag therefore needs a file of its own, or it would prevent a downgrade.
func TestEarlierReleaseKnowsEveryFlagInTheFilesThatItReads(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	old := lastRelease(t)
	known, err := exec.Command(old.Node, "config", "show", "--id=n1", "--join", "--data-dir="+t.TempDir()).CombinedOutput()
	require.NoError(t, err, "%s", known)
	for _, name := range slices.Concat(savedFlags, continuousBackupFlags, []string{holdFlag, initialAuthFlag}) {
		require.Contains(t, string(known), "\n"+name+":")
	}
}
