//go:build unix

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

// The manual describes this tree, so the README must not install any other version.
func TestReadmeInstallsTheVersionThatTheManualDescribes(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	root, clone, bin := doctest.Path(t, "."), t.TempDir(), t.TempDir()
	if _, err := os.Stat(filepath.Join(root, ".git")); err != nil {
		t.Skip("this is not a Git clone: ", err)
	}
	run := func(name string, args ...string) string {
		cmd := exec.CommandContext(t.Context(), name, args...)
		// With -trimpath, the clone shares the build cache with other directories.
		cmd.Dir, cmd.Env = clone, append(os.Environ(), "GOBIN="+bin, "GOFLAGS=-trimpath")
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		return string(out)
	}
	testcache.DependsOn(t, root)
	run("git", "clone", "--quiet", root, ".")
	source, err := os.ReadFile(filepath.Join(clone, "internal/cli/version.go"))
	require.NoError(t, err)
	version := regexp.MustCompile(`const version = "(.+)"`).FindSubmatch(source)
	require.NotNil(t, version)

	run("sh", "-ec", strings.Join(doctest.Commands(t, "README.md", "readme-install"), "\n"))
	require.Contains(t, run(filepath.Join(bin, "kvnode"), "--help"), "--backup-to")
	for _, program := range []string{"kvnode", "kvclient"} {
		require.Contains(t, run(filepath.Join(bin, program), "version"), string(version[1]))
	}
}
