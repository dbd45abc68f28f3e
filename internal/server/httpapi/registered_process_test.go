//go:build unix

package httpapi

import (
	"encoding/hex"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestDocumentedRegisteredClient(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	dir := clustertest.TempDir(t)
	c := clustertest.Start(t, localcluster.Config{DataDir: filepath.Join(dir, localcluster.DefaultDataDir), Flags: clustertest.Steady()})
	var script string
	for _, block := range doctest.Blocks(t, "docs/store/http.md", "registered-client") {
		script += block.Text
	}
	for i, n := range c.Nodes() {
		script = strings.ReplaceAll(script, "127.0.0.1:"+strconv.Itoa(4301+i), n.HTTPAddress())
	}
	cmd := exec.CommandContext(t.Context(), "bash", "-e", "-o", "pipefail", "-c", script)
	cmd.Dir, cmd.Stderr = dir, t.Output()
	out, err := cmd.Output()
	require.NoError(t, err, "%s", out)
	require.Regexp(t, `(?s)^1.*HTTP/1.1 200 OK.*Idempotent-Replayed: true.*\r\n\r\n1$`, string(out))
}

// A restored cluster replays the responses in its backup, and runs no other request of an old
// client.
func TestRegisteredClientAfterRestore(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	dir := clustertest.TempDir(t)
	cluster := clustertest.Start(t, localcluster.Config{Nodes: 1, DataDir: dir,
		Flags: []string{"--log-level=debug", "--audit-writes", "--audit-log=" + filepath.Join(dir, "audit.log")}})
	node := cluster.Nodes()[0]
	c := newHTTPClient(t, proxyTo(node)).registered("ttl=1m")
	c.want("200 final", c.write(1, incr, ""))
	backup := filepath.Join(dir, "backup")
	require.NoError(t, os.WriteFile(backup, c.send("GET /v1/snapshot", "").Body.Bytes(), 0o600))
	c.want("200 final", c.write(2, incr, ""))

	_, err := node.Stop(t.Context())
	require.NoError(t, err)
	require.NoError(t, os.Rename(node.DataDir(), filepath.Join(dir, "old")))
	out, err := exec.Command(clustertest.Build(t), "restore", backup, "--id=n1", "--data-dir="+node.DataDir(),
		"--initial-cluster=n1="+node.RaftAddress()).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.NoError(t, node.Start(t.Context()))
	clustertest.WaitReady(t, cluster)

	require.Equal(t, "1", c.want("200 final replayed", c.write(1, incr, "")))
	c.want("410 WRONG_CLUSTER unknown final", c.write(2, incr, ""))
	c.want("410 WRONG_CLUSTER unknown", c.call("POST /v1/clients/keepalive", ""))
	next := newHTTPClient(t, c.node).registered("ttl=1m")
	require.Equal(t, "2", c.want("200 final", next.write(1, incr, "")))
	c.want("409 LOCKS_SUSPENDED not_applied final", next.write(2, "POST /v1/txn", `{"then":[{"join_lock":{"name":"job"}}]}`))

	_, err = node.Stop(t.Context())
	require.NoError(t, err)
	require.FileExists(t, filepath.Join(dir, "audit.log"))
	requireNotStored(t, dir, c.secret)
}

// requireNotStored checks that no file below dir contains a secret, as text or as bytes.
func requireNotStored(t *testing.T, dir, secret string) {
	raw, err := hex.DecodeString(secret)
	require.NoError(t, err)
	require.NoError(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		content, err := os.ReadFile(path)
		text := string(content)
		require.False(t, strings.Contains(text, secret) || strings.Contains(text, string(raw)), path)
		return err
	}))
}
