package released

import (
	"errors"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestEveryReleaseHasVersionNumberAndFeatureLevel(t *testing.T) {
	require.ElementsMatch(t, Versions, slices.Collect(maps.Keys(Numbers)))
	require.Equal(t, Versions, Supporting(1))
	require.Equal(t, Versions[1:], Supporting(2))
}

func TestSourceOfAReleaseCanBeExtracted(t *testing.T) {
	slow.Test(t)
	for _, version := range slow.OldestAndNewest(Versions) {
		dir := t.TempDir()
		err := Source(t.Context(), version, dir)
		if errors.Is(err, ErrNoHistory) {
			t.Skip(err)
		}
		require.NoError(t, err)
		require.FileExists(t, filepath.Join(dir, "cmd", "kvnode", "main.go"))
		require.NoFileExists(t, filepath.Join(dir, "source.zip"))
	}
}

// In a shallow clone, the error explains how to fetch the history.
func TestBuildErrorInShallowCloneSuggestsFetchingHistory(t *testing.T) {
	slow.Test(t)
	top, err := run(t.Context(), "git", "rev-parse", "--show-toplevel")
	if err != nil {
		t.Skip("this is not a Git clone: ", err)
	}
	clone := filepath.Join(t.TempDir(), "clone")
	out, err := exec.Command("git", "clone", "--quiet", "--depth=1", "file://"+top, clone).CombinedOutput()
	require.NoError(t, err, "%s", out)
	t.Chdir(clone)
	dir := t.TempDir()
	_, err = Build(t.Context(), "0000000000000000000000000000000000000001", dir)
	require.ErrorIs(t, err, ErrNoHistory)
	require.ErrorContains(t, err, "git fetch --unshallow")
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)
}

func TestSourceArchiveHasNoHistory(t *testing.T) {
	t.Setenv("GIT_DIR", t.TempDir()) // Point Git to a directory that is not a repository.
	require.ErrorIs(t, Source(t.Context(), V010, t.TempDir()), ErrNoHistory)
}
