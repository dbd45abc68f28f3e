//go:build unix

package main

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/wire/certs"
	"github.com/kvonce/kvonce/internal/wire/secure"
)

// Two of three nodes are lost along with their disks. Following the recovery guide brings back the
// data and adds a second node.
func TestRecoveryGuideRebuildsCluster(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	dir, base := t.TempDir(), freeport.Block(t)
	address := func(node, port int) string { return fmt.Sprint("127.0.0.1:", base+node+port) }
	require.NoError(t, certs.Init(dir, "test"))
	authority := filepath.Join(dir, certs.AuthorityCertificate)
	listen := func(node int) []string {
		file := filepath.Join(dir, fmt.Sprint("n", node))
		require.NoError(t, certs.Issue(dir, fmt.Sprint("n", node), certs.Node, []string{"127.0.0.1"}))
		return []string{"--tls-cert=" + file + ".crt", "--tls-key=" + file + ".key", "--tls-ca=" + authority,
			"--listen-client=" + address(node, 0), "--listen-raft=" + address(node, 100), "--listen-http=" + address(node, 200)}
	}
	list := fmt.Sprintf("n1=%s,n2=%s,n3=%s", address(1, 100), address(2, 100), address(3, 100))
	var nodes []*program
	for i := 1; i <= 3; i++ {
		nodes = append(nodes, start(t, append(listen(i), fmt.Sprint("--id=n", i), "--data-dir="+filepath.Join(dir, fmt.Sprint("data", i)), "--initial-cluster="+list)...))
	}
	config, err := secure.Caller(secure.Files{Authority: authority})
	require.NoError(t, err)
	caller := &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
	requestSucceeds := func(method string) bool {
		r, err := http.NewRequestWithContext(t.Context(), method, "https://"+address(1, 200)+"/v1/kv/k", strings.NewReader("v"))
		require.NoError(t, err)
		out, err := caller.Do(r)
		return err == nil && out.Body.Close() == nil && out.StatusCode < 300
	}
	require.Eventually(t, func() bool { return requestSucceeds(http.MethodPut) && requestSucceeds(http.MethodGet) }, clustertest.ReadyTimeout, 20*time.Millisecond)
	kvclient := func(args ...string) (output string) {
		require.Eventually(t, func() bool {
			cmd := exec.Command(clustertest.BuildClient(t), args...)
			cmd.Env = append(os.Environ(), "KVCLIENT_ENDPOINTS="+address(1, 0), "KVCLIENT_TLS_CA="+authority)
			out, err := cmd.Output()
			output = string(out)
			return err == nil
		}, clustertest.ReadyTimeout, 100*time.Millisecond, args)
		return output
	}
	kvclient("settings", "set", "require_tls=1")
	for _, p := range nodes {
		p.signal(os.Kill)
		<-p.done
	}

	localize := strings.NewReplacer("/var/lib/kvonce-new", filepath.Join(dir, "new"), "/var/lib/kvonce", filepath.Join(dir, "data1"), "/etc/kvonce", dir,
		"10.0.0.2:4201", address(2, 100), "10.0.0.2:4101", address(2, 0), "10.0.0.2:4301", address(2, 200))
	for _, line := range doctest.Commands(t, "docs/operations/runbook.md", "recover") {
		args := strings.Fields(localize.Replace(line))
		switch {
		case args[0] == "kvclient":
			kvclient(args[1:]...)
		case args[1] == "recover":
			code, out, errs := runMain(nil, args[1:]...)
			require.Zero(t, code, errs)
			require.Regexp(t, `last entry  term \d+, index \d+, 20`, out)
			require.Equal(t, strings.Contains(line, "--confirm"), strings.Contains(out, "first member of a new cluster"), out)
		default:
			start(t, args[1:]...)
			require.Eventually(t, func() bool { return requestSucceeds(http.MethodGet) }, clustertest.ReadyTimeout, 20*time.Millisecond, "the recovered node must serve the data")
			require.Contains(t, kvclient("status"), "all consumers are paused")
		}
	}
	kvclient("inbox", "process", "payments", "after-resume")
	members := kvclient("member", "list")
	require.Regexp(t, `(?m)^n2\s+true\s`, members, "the procedure ends with a second voter")
	require.NotRegexp(t, `(?m)^n3\s`, members)
}

// A corrupt node is usually replaced, but replacement requires a quorum. During a recovery there is
// no quorum, so the error suggests using another surviving node.
func TestRecoverOnCorruptNodeSuggestsAnotherNode(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "node.json"), []byte("{"), 0o600))
	var output bytes.Buffer
	m := &Main{Args: []string{"recover", "--data-dir", dir}, Stdout: &output, Stderr: &output}
	require.Equal(t, node.ExitDoNotRestart, m.Run(t.Context()))
	require.Contains(t, output.String(), "another surviving node")
}

// A member whose address was taken over by another node has only a placeholder address, which must
// not be shown.
func TestRecoverOmitsPlaceholderAddresses(t *testing.T) {
	var output bytes.Buffer
	m := &Main{out: &cli.Output{Writer: &output}}
	m.describe(&datadir.Survivor{ID: "n1", Stored: replica.Stored{State: fsm.New(), Members: []raft.Server{{ID: "n1", Address: "10.0.0.1:4201"}, {ID: "n2", Address: "n2.invalid:0"}}}})
	require.Contains(t, output.String(), "n1=10.0.0.1:4201,n2=\n")
}
