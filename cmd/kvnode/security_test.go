//go:build unix

package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestDocumentedAuthenticationSetupCanBeRepeated(t *testing.T) {
	slow.Test(t)
	l := newLocal(t, 1)
	dir := filepath.Dir(l.dir)
	l.dir = filepath.Join(dir, localcluster.DefaultDataDir)
	p := l.start(t, "--secure")
	p.awaitOutput("cluster is ready")
	documented := func(marker string) string {
		return strings.Join(doctest.Commands(t, "docs/operations/security.md", marker), "\n")
	}
	out := runShell(t, dir, strings.Join([]string{
		"set -e",
		fmt.Sprintf(`kvclient() { %s --endpoints 127.0.0.1:%d "$@"; }`, clustertest.BuildClient(t), l.base+1),
		documented("authentication"),
		"first=$(cat root.token)",
		documented("authentication"),
		`test "$first" = "$(cat root.token)"`,
		documented("users"),
		"kvclient --token-file anna.token put orders/1 new",
		"kvclient --token-file anna.token put config/1 new || echo exit code $?",
	}, "\n"))
	require.Regexp(t, `user +root`, out)
	require.Contains(t, out, "exit code 8")
	p.signal(syscall.SIGINT)
	p.requireExit(0)
}
