package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

const (
	guide   = "docs/store/go-client.md"
	program = "ordernumber"
)

// TestMain runs the program if the test binary was started under its name.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == program {
		main()
		return
	}
	os.Exit(clustertest.Main(m))
}

// install starts a node, and returns a function that prepares commands in a directory with the program.
func install(t *testing.T) func(string, ...string) *exec.Cmd {
	cluster := clustertest.Start(t, localcluster.Config{Nodes: 1})
	self, err := os.Executable()
	require.NoError(t, err)
	dir := t.TempDir()
	require.NoError(t, os.Symlink(self, filepath.Join(dir, program)))
	return func(name string, args ...string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), name, args...)
		cmd.Dir, cmd.Stderr = dir, t.Output()
		cmd.Env = append(os.Environ(), "HOME="+dir, "KVONCE_ENDPOINTS="+strings.Join(cluster.Endpoints(), ","))
		return cmd
	}
}

func TestGuideShowsTheSourceAndOutput(t *testing.T) {
	doctest.Excerpts(t, guide, "examples/ordernumber/main.go", "client/example_journal_test.go")
	command := install(t)
	out, err := command("sh", "-ec", doctest.Blocks(t, guide, "ordernumber-commands")[0].Text).Output()
	require.NoError(t, err)
	require.Equal(t, doctest.Blocks(t, guide, "ordernumber-output")[0].Text, string(out))
}

func TestOrderKeepsItsNumberInAnotherDirectory(t *testing.T) {
	out, err := install(t)("sh", "-ec", "./ordernumber a; mkdir other; cd other; ../ordernumber a").Output()
	require.NoError(t, err)
	require.Contains(t, string(out), "a has number 1 (replayed: true)")
}

func TestEachOrderCountsOnceWhenTheProgramIsKilled(t *testing.T) {
	command := install(t)
	require.NoError(t, command("./"+program, "order-1").Run()) // The first run is slower than the others.
	start := time.Now()
	require.NoError(t, command("./"+program, "order-2").Run())
	elapsed := time.Since(start)

	const orders = 40 // The kills are spread over the duration of a run.
	for n := 3; n <= orders; n++ {
		order := fmt.Sprint("order-", n)
		killed := command("./"+program, order)
		require.NoError(t, killed.Start())
		kill := time.AfterFunc(elapsed*time.Duration(n)/orders, func() { _ = killed.Process.Kill() })
		_ = killed.Wait() // It may finish before the kill.
		kill.Stop()

		out, err := command("./"+program, order).Output()
		require.NoError(t, err)
		require.Contains(t, string(out), fmt.Sprintf("%s has number %d ", order, n))
	}
}
