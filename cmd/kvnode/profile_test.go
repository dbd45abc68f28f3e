package main

import (
	"compress/gzip"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestDocumentedProfileCommands(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	base, dir := freeport.Block(t), t.TempDir()
	start(t, withFastElection(memberArgs(dir, base, 0, 1))...)
	awaitWrite(t, base, 0)
	for _, command := range doctest.Commands(t, "docs/operations/monitoring.md", "profiles") {
		cmd := exec.Command("sh", "-c", strings.ReplaceAll(command, "/var/lib/kvonce", "n1"))
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(clustertest.Build(t))+string(filepath.ListSeparator)+os.Getenv("PATH"))
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s: %s", command, out)
	}
	stacks, err := os.ReadFile(filepath.Join(dir, "goroutines.txt"))
	require.NoError(t, err)
	require.Contains(t, string(stacks), "hashicorp/raft")
	for file, sampleType := range map[string]string{"heap.pprof": "inuse_space", "cpu.pprof": "nanoseconds"} {
		compressed, err := os.ReadFile(filepath.Join(dir, file))
		require.NoError(t, err)
		r, err := gzip.NewReader(strings.NewReader(string(compressed)))
		require.NoError(t, err)
		profile, err := io.ReadAll(r)
		require.NoError(t, err)
		require.Contains(t, string(profile), sampleType)
	}
	status, _ := fetch(base, 0, http.MethodGet, "/debug/pprof/heap")
	require.Equal(t, http.StatusNotFound, status, "the HTTP port must not serve profiles")
}
