//go:build unix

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

	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// hosts starts the nodes of a cluster one by one, as an operator does. Nodes are numbered from 1.
type hosts struct {
	local
	t *testing.T
}

func newHosts(t *testing.T, nodes int) hosts {
	return hosts{local{nodes, freeport.Block(t), t.TempDir()}, t}
}

func (h hosts) address(n, offset int) string { return fmt.Sprint("127.0.0.1:", h.base+n+offset) }
func (h hosts) dataDir(n int) string         { return filepath.Join(h.dir, fmt.Sprint("n", n)) }

// args returns a node's flags. A node whose number exceeds the cluster's size joins it.
func (h hosts) args(n int) []string {
	var founders []string
	for i := 1; i <= h.nodes; i++ {
		founders = append(founders, fmt.Sprintf("n%d=%s", i, h.address(i, 100)))
	}
	cluster := "--initial-cluster=" + strings.Join(founders, ",")
	if n > h.nodes {
		cluster = "--join"
	}
	return []string{fmt.Sprint("--id=n", n), "--data-dir=" + h.dataDir(n), cluster,
		"--listen-client=" + h.address(n, 0), "--listen-raft=" + h.address(n, 100), "--listen-http=" + h.address(n, 200)}
}

func (h hosts) start(n int, more ...string) *program {
	return start(h.t, append(h.args(n), more...)...)
}

// kvclient repeats a command against node n until it succeeds, and returns its output.
func (h hosts) kvclient(n int, args ...string) string {
	h.t.Helper()
	binary, deadline := clustertest.BuildClient(h.t), time.Now().Add(clustertest.ReadyTimeout)
	for ; ; time.Sleep(50 * time.Millisecond) {
		out, err := exec.Command(binary, append([]string{"--endpoints=" + h.address(n, 0)}, args...)...).CombinedOutput()
		if err == nil {
			return string(out)
		}
		require.True(h.t, time.Now().Before(deadline), "kvclient %v: %v: %s", args, err, out)
	}
}

// image returns a copy of a stopped node's data directory.
func (h hosts) image(n int) string {
	dir := h.t.TempDir()
	require.NoError(h.t, os.RemoveAll(filepath.Join(h.dataDir(n), "admin.sock"))) // sockets cannot be copied
	require.NoError(h.t, os.CopyFS(dir, os.DirFS(h.dataDir(n))))
	return dir
}

func (p *program) kill() {
	p.signal(os.Kill)
	<-p.done
}

func (p *program) exited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// Only n1 knows that n3 acknowledged the payment. If n3 forgot that finding at a restart, it would
// form a quorum with n2, and neither has the payment.
func TestG2RolledBackNodeStaysOutAfterARestart(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	h := newHosts(t, 3)
	n1, n2, n3 := h.start(1), h.start(2), h.start(3)
	h.kvclient(1, "status")
	n2.kill()
	n3.kill()
	image := h.image(3)
	n3 = h.start(3)
	h.call(t, put("payment", "done"))
	h.call(t, put("next", "write")) // tells n1 and n3 that the payment is committed
	n3.kill()
	require.NoError(t, os.RemoveAll(h.dataDir(3)))
	require.NoError(t, os.CopyFS(h.dataDir(3), os.DirFS(image)))
	h.start(3).requireExit(node.ExitDoNotRestart)

	n1.kill()
	h.start(2)
	n3 = h.start(3)
	require.Eventually(t, func() bool { return n3.exited() || readyz(h.base+2) == 200 }, clustertest.ReadyTimeout, 20*time.Millisecond)
	require.True(t, n3.exited(), "n3 has formed a quorum that lacks the payment")
	n3.requireExit(node.ExitDoNotRestart)
	require.Contains(t, n3.out.String(), "older copy")

	code, _, warnings := runMain(nil, "recover", "--data-dir", h.dataDir(3))
	require.Zero(t, code, warnings)
	require.Contains(t, warnings, "older copy")

	h.start(1)
	h.start(4)
	h.kvclient(1, "member", "remove", "n3")
	h.kvclient(1, "member", "add", "n4="+h.address(4, 100))
	h.kvclient(1, "member", "promote", "n4")
	require.Contains(t, h.kvclient(4, "get", "payment"), "done")
}

// A removed node cannot learn of its removal again while the leader is unreachable.
func TestRemovedNodeStaysOutUntilItsVerdictIsDeleted(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	h := newHosts(t, 1)
	n1, n2 := h.start(1), h.start(2)
	h.kvclient(1, "member", "add", "n2="+h.address(2, 100))
	h.kvclient(1, "member", "promote", "n2")
	h.kvclient(1, "member", "remove", "n2")
	n2.requireExit(node.ExitDoNotRestart)
	n1.kill()

	n2 = h.start(2)
	require.Eventually(t, func() bool { return n2.exited() || strings.Contains(n2.out.String(), "has no leader") },
		clustertest.ReadyTimeout, 20*time.Millisecond)
	require.True(t, n2.exited(), "n2 has forgotten its removal")
	n2.requireExit(node.ExitDoNotRestart)
	verdict := filepath.Join(h.dataDir(2), "raft", "removed")
	require.Contains(t, n2.out.String(), verdict)

	code, out, warnings := runMain(nil, "recover", "--data-dir", h.image(2), "--confirm")
	require.Zero(t, code, warnings)
	require.Contains(t, out, "first member of a new cluster")
	require.Contains(t, warnings, "was removed")

	require.NoError(t, os.Remove(verdict))
	n2 = h.start(2)
	require.Eventually(t, func() bool { return callOne(t, h.address(2, 0), get("k")) != nil }, clustertest.ReadyTimeout, 20*time.Millisecond,
		"the node starts again: %s", &n2.out)
}
