package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/examples/internal/logtest"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

const readme = "README.md"

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

func TestReadmeShowsTheSourceAndOutput(t *testing.T) {
	doctest.Excerpts(t, readme, "examples/counter/main.go", "tests/sql/readme_test.go")
	cluster := clustertest.Start(t, localcluster.Config{})
	cmd := exec.Command("sh", "-ec", strings.Join(doctest.Commands(t, readme, "counter-command"), "\n"))
	cmd.Dir, cmd.Stderr = doctest.Path(t, "."), logtest.Writer(t)
	cmd.Env = append(os.Environ(), "KVONCE_ENDPOINTS="+strings.Join(cluster.Endpoints(), ","))
	out, err := cmd.Output()
	require.NoError(t, err)
	require.Equal(t, doctest.Blocks(t, readme, "counter-output")[0].Text, string(out))
}
