//go:build unix

package main

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/drill"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// TestG10DrillSurvivesClientExpiry repeatedly suspends the drill for longer than its clients' TTL.
// The drill resolves the outcome of each in-flight request, and uses a new client to resend the
// requests that were definitely not applied. The counter stays exact.
func TestG10DrillSurvivesClientExpiry(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{})
	b := newBinary(t, c)
	var out, errs bytes.Buffer
	cmd := exec.Command(b.path, "drill", "--duration", "20s", "--ttl", "5s")
	cmd.Env = append(os.Environ(), "KVCLIENT_ENDPOINTS="+strings.Join(c.Endpoints(), ","))
	cmd.Stdout, cmd.Stderr = &out, &errs
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill() })
	for range 2 {
		<-time.After(time.Second)
		require.NoError(t, cmd.Process.Signal(syscall.SIGSTOP))
		require.Eventually(t, func() bool { return !strings.Contains(b.run("", "clients").stdout, "drill") }, clustertest.ReadyTimeout, 200*time.Millisecond,
			"the drill's clients must expire")
		require.NoError(t, cmd.Process.Signal(syscall.SIGCONT))
	}
	require.NoError(t, cmd.Wait(), errs.String())
	var d drill.Result
	require.NoError(t, json.Unmarshal(out.Bytes(), &d), errs.String())
	t.Logf("%+v", d)
	require.True(t, d.Exact)
	require.Greater(t, d.Acknowledged, int64(1000))
}
