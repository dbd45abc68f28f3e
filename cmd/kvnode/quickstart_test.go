//go:build unix

package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

// The example commands printed by "kvnode local" work when pasted, even with non-default ports.
func TestPrintedCommandsWork(t *testing.T) {
	slow.Test(t)
	testcache.DependsOnBuild(t, repoRoot, "./cmd/kvclient") // The commands run it with "go run".
	l := newLocal(t, 1)
	for _, c := range []struct {
		flags    []string
		commands int
	}{{nil, 3}, {[]string{"--secure"}, 4}, {nil, 4}} { // TLS stays enabled after --secure
		p := l.start(t, c.flags...)
		p.awaitOutput("Ctrl-C stops all nodes")
		commands := regexp.MustCompile(`(?m)^  (.*(?:kvclient|curl) .+)$`).FindAllStringSubmatch(p.out.String(), -1)
		require.Len(t, commands, c.commands, p.out.String())
		for _, c := range commands {
			runShell(t, repoRoot, c[1])
		}
		p.signal(syscall.SIGINT)
		p.requireExit(0)
	}
}

// repoRoot is the root directory of the repository.
const repoRoot = "../.."

func runShell(t *testing.T, dir, line string) string {
	t.Helper()
	cmd := exec.Command("sh", "-c", line)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s: %s", line, out)
	return string(out)
}

// --secure switches an existing cluster to TLS permanently. The cluster then rejects plaintext
// connections. When kvclient runs in the parent of the data directory, it finds the CA without a
// flag.
func TestLocalSecureFlagSwitchesExistingClusterToTLS(t *testing.T) {
	slow.Test(t)
	l := newLocal(t, 3)
	l.dir = filepath.Join(filepath.Dir(l.dir), localcluster.DefaultDataDir)
	get := fmt.Sprintf("%s --endpoints 127.0.0.1:%d get greeting", clustertest.BuildClient(t), l.base+1)
	for i, secure := range []string{"--secure=false", "--secure", "--secure=false"} {
		p := l.start(t, secure)
		p.awaitOutput("cluster is ready")
		if i == 0 {
			l.call(t, put("greeting", "olá"))
		}
		require.Equal(t, "olá", runShell(t, filepath.Dir(l.dir), get))
		if i > 0 {
			require.Contains(t, runShell(t, repoRoot, get+" 2>&1 || true"), "takes TLS alone", "in another directory kvclient cannot detect the CA")
			require.Contains(t, runShell(t, filepath.Dir(l.dir), get+" --tls-ca= 2>&1 || true"), "takes TLS alone")
		}
		p.signal(syscall.SIGINT)
		p.requireExit(0)
	}
}
