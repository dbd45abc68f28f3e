//go:build unix

package main

import (
	"errors"
	"os/exec"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// Release 0.4.0 reads flagsFile, backupFile and holdFile, and rejects an unknown flag in any of them.
// A new saved flag therefore needs a file of its own, or it would prevent a downgrade.
func TestEarlierReleaseKnowsEveryFlagInTheFilesThatItReads(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	old, err := released.Build(t.Context(), released.V040, clustertest.TempDir(t))
	if errors.Is(err, released.ErrNoHistory) {
		t.Skip(err)
	}
	require.NoError(t, err)
	known, err := exec.Command(old.Node, "config", "show", "--id=n1", "--join", "--data-dir="+t.TempDir()).CombinedOutput()
	require.NoError(t, err, "%s", known)
	for _, name := range slices.Concat(savedFlags, continuousBackupFlags, []string{holdFlag}) {
		require.Contains(t, string(known), "\n"+name+":")
	}
}
