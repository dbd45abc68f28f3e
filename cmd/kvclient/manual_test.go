package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

// Every code block marked "run" in the docs must succeed, and its output must match the
// corresponding block marked "output".
func TestDocumentedCommands(t *testing.T) {
	slow.Test(t)
	// Keep the leader stable, because curl does not retry.
	c := clustertest.Start(t, localcluster.Config{Flags: clustertest.Steady()})
	binary := newBinary(t, c)
	path := filepath.Dir(binary.path) + string(filepath.ListSeparator) + os.Getenv("PATH")
	for _, page := range slices.Concat([]string{"README.md"}, doctest.Pages(t)) {
		blocks := doctest.AllBlocks(t, page)
		script := scriptOf(blocks, c)
		if script == "" {
			continue
		}
		t.Run(strings.ReplaceAll(page, "/", "-"), func(t *testing.T) {
			cmd := exec.Command("bash", "-e", "-o", "pipefail", "-c", scriptPrelude+script)
			cmd.Dir = t.TempDir()
			cmd.Env = append(os.Environ(), "PATH="+path, "KVCLIENT_ENDPOINTS="+binary.endpoints)
			out, err := cmd.CombinedOutput()
			require.NoError(t, err, "%s", out)
			checkOutputs(t, blocks, strings.Split(string(out), blockSeparator))
		})
	}
}

const (
	blockSeparator = "=== next block ==="
	scriptPrelude  = `trap 'echo "FAILED: $BASH_COMMAND"' ERR
curl() { command curl -sS --fail-with-body "$@"; }
`
)

// scriptOf joins the runnable blocks into one script. It points the commands at the test cluster
// and shortens long-running workloads.
func scriptOf(blocks []doctest.Block, c *localcluster.Cluster) (script string) {
	for _, b := range blocks {
		if b.Marker == "run" {
			script += "echo " + blockSeparator + "\n" + b.Text
		}
	}
	pairs := []string{"go run ./cmd/kvclient ", "kvclient ", "--duration 60s", "--duration 3s",
		"kvclient bench ", "kvclient bench --duration 1s "}
	for i, n := range c.Nodes() {
		pairs = append(pairs, fmt.Sprint("127.0.0.1:", 4301+i), n.HTTPAddress(),
			fmt.Sprint("127.0.0.1:", 4101+i), c.Endpoints()[i])
	}
	return strings.NewReplacer(pairs...).Replace(script)
}

// checkOutputs checks that the output contains the documented lines, in order. The output of the
// nth runnable block is outputs[n].
func checkOutputs(t *testing.T, blocks []doctest.Block, outputs []string) {
	ran := 0
	for _, b := range blocks {
		switch b.Marker {
		case "run":
			ran++
		case "output":
			pattern := strings.NewReplacer(`\.\.\.`, ".*", "\n", `(?s:.*)`).Replace(regexp.QuoteMeta(b.Text))
			require.Regexp(t, pattern, outputs[ran])
		}
	}
}

func TestDocumentedBenchmark(t *testing.T) {
	slow.Test(t)
	command := doctest.Commands(t, "bench/README.md", "inbox-benchmark")[0]
	testcache.DependsOnBuild(t, doctest.Path(t, "."), "-test", "./internal/cli/localcluster", "./cmd/kvnode")
	cmd := exec.Command("sh", "-c", command+" -benchtime 2000x")
	cmd.Dir = doctest.Path(t, ".")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, string(out))
	require.Contains(t, string(out), " put/s")
}
