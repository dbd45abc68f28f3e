package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/wire/certs"
)

const someConfig = `id: n1
data-dir: /var/lib/kvonce
log-level: warn
initial-cluster:
  n1: 127.0.0.1:4201
  n2: 127.0.0.1:4202
setting:
  page_keys: 7
`

func TestConfigFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "kvnode.yaml")
	require.NoError(t, os.WriteFile(path, []byte(someConfig), 0o600))
	code, out, errs := runMain(nil, "config", "check", "--config", path, "--data-dir", t.TempDir())
	require.Zero(t, code, errs)
	require.Equal(t, "OK\n", out)

	env := []string{"KVNODE_CONFIG=" + path, "KVNODE_LOG_LEVEL=error", "KVNODE_LOG_FORMAT=json"}
	code, shown, errs := runMain(env, "config", "show", "--log-level", "debug")
	require.Zero(t, code, errs)
	for _, line := range []string{"id: n1 # kvnode.yaml, line 1, id", "log-level: debug # --log-level", "log-format: json # KVNODE_LOG_FORMAT", "tls-cert: \"\" # default", "    - n2=127.0.0.1:4202"} {
		require.Contains(t, shown, line+"\n")
	}

	again := filepath.Join(t.TempDir(), "shown.yaml")
	require.NoError(t, os.WriteFile(again, []byte(shown), 0o600))
	code, out, errs = runMain(nil, "config", "show", "--config", again)
	require.Zero(t, code, errs)
	require.Contains(t, out, "log-level: debug # shown.yaml")

	require.NoError(t, os.WriteFile(path, []byte("id: n1\ndata_dri: x\n"), 0o600))
	code, _, errs = runMain(nil, "--config", path)
	require.Equal(t, node.ExitUsage, code)
	require.Contains(t, errs, "kvnode.yaml, line 2, data_dri: unknown option; did you mean data-dir?")
}

func TestHoldOutlastsAStartWithAConfigFile(t *testing.T) {
	dir := t.TempDir()
	config := filepath.Join(dir, "kvnode.yaml")
	require.NoError(t, os.WriteFile(config, []byte("id: n1\ninitial-cluster: n1=127.0.0.1:4201\n"), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, holdFile), []byte("hold-feature-level: 3\n"), 0o600))
	code, out, errs := runMain(nil, "config", "show", "--config", config, "--data-dir", dir)
	require.Zero(t, code, errs)
	require.Contains(t, out, "\nhold-feature-level: 3 # ")
}

// A node with existing data can restart without its address and cluster flags, because their values
// are saved. Passing one of these flags overrides the saved value of only that flag.
func TestNetworkFlagsAreSavedInDataDir(t *testing.T) {
	dir := t.TempDir()
	base := freeport.Block(t)
	args := nodeArgs(dir, base)
	require.NoError(t, certs.Init(dir, "test"))
	require.NoError(t, certs.Issue(dir, "n1", certs.Node, []string{"127.0.0.1"}))
	file := filepath.Join(dir, "n1.")
	args = append(args, "--tls-cert="+file+"crt", "--tls-key="+file+"key", "--tls-ca="+filepath.Join(dir, certs.AuthorityCertificate))
	args = append(args, "--backup-dir="+file+"backups", "--backup-every=24h", "--audit-log="+file+"audit")
	run := func(args ...string) (ready bool, errs string) {
		stdin, stop := io.Pipe()
		defer stop.Close()
		var log lockedbuffer.Buffer
		m := &Main{Args: withFastElection(args), Stdin: stdin, Stdout: io.Discard, Stderr: &log}
		ended := make(chan int, 1)
		go func() { ended <- m.Run(t.Context()) }()
		require.Eventually(t, func() bool {
			ready = strings.Contains(log.String(), "msg=leading")
			return ready || len(ended) > 0
		}, time.Minute, 10*time.Millisecond)
		_ = stop.Close()
		<-ended
		return ready, log.String()
	}
	data := "--data-dir=" + filepath.Join(dir, "n1")
	_, errs := run("--id=n1", data, "--parent-pipe")
	require.Contains(t, errs, "--initial-cluster is missing")
	ready, errs := run(args...)
	require.True(t, ready, errs)
	ready, errs = run("--id=n1", data, "--parent-pipe")
	require.True(t, ready, errs)
	moved := freeport.Address(base + 250)
	ready, errs = run("--id=n1", data, "--parent-pipe", "--listen-http="+moved)
	require.True(t, ready, errs)
	shown := func(args ...string) string {
		code, out, errs := runMain(nil, append([]string{"config", "show", "--id=n1", data}, args...)...)
		require.Zero(t, code, errs)
		return out
	}
	require.Contains(t, shown(), "\nlisten-http: "+moved+" # flags.yaml")
	require.Contains(t, shown(), "\ntls-cert: "+file+"crt # flags.yaml")
	for _, line := range []string{"backup-dir: " + file + "backups", "backup-every: 24h0m0s", "audit-log: " + file + "audit"} {
		require.Contains(t, shown(), "\n"+line+" # flags.yaml")
	}

	configFile := filepath.Join(dir, "kvnode.yaml")
	require.NoError(t, os.WriteFile(configFile, []byte("listen-http: "+moved), 0o600))
	require.Contains(t, shown("--config", configFile), "\ntls-cert: \"\" # default", "a config file with network flags replaces all saved flags")

	ready, errs = run("--id=n1", data, "--parent-pipe", "--tls-cert=", "--tls-key=", "--tls-ca=")
	require.True(t, ready, errs)
	require.Contains(t, shown(), "\ntls-cert: \"\" # default")

	require.NoError(t, os.Remove(filepath.Join(dir, "n1", flagsFile)))
	ready, errs = run(args[:6]...)
	require.True(t, ready, "a node with data needs no --initial-cluster: %s", errs)
}
