package main

import (
	"errors"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

// The examples are programs that were written for a release, so they check the comparison too.
func TestReleasedExamplesCompileUnmodified(t *testing.T) {
	slow.Test(t)
	root, err := filepath.Abs("../../../..")
	require.NoError(t, err)
	testcache.DependsOn(t, root)
	for _, version := range slow.OldestAndNewest(released.Supporting(3)) { // Since then, the examples are a module.
		t.Run(released.Numbers[version], func(t *testing.T) {
			dir := t.TempDir()
			err := released.Source(t.Context(), version, dir)
			if errors.Is(err, released.ErrNoHistory) {
				t.Skip(err)
			}
			require.NoError(t, err)
			goCommand := func(args ...string) string {
				cmd := exec.CommandContext(t.Context(), "go", args...)
				cmd.Dir = filepath.Join(dir, "examples")
				out, err := cmd.CombinedOutput()
				require.NoError(t, err, "%s", out)
				return string(out)
			}
			goCommand("mod", "edit", "-replace", "github.com/kvonce/kvonce="+root)
			compiled := goCommand("list", "-mod=mod", "-trimpath", "-export", "-deps", "-f", "{{.Dir}}", "./...")
			require.Contains(t, compiled, filepath.Join(root, "broker", "kvkafka")+"\n")
		})
	}
}
