//go:build unix

package main

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// sampleBackup returns the backup of a cluster with one key.
func sampleBackup(t *testing.T) []byte {
	s := fsm.New()
	put := fsm.Command{Kind: fsm.Put, Op: fsm.Op{Kind: fsm.Put, Key: []byte("k"), Value: []byte("v")}}
	e := &fsm.Entry{Items: []fsm.Item{{Kind: fsm.ItemGenesis, Genesis: fsm.Genesis{ClusterName: "shop", Settings: fsm.DefaultSettings()}},
		{Kind: fsm.ItemUnregistered, Command: put.Encode()}}}
	_, err := s.Apply(7, 3, e.Encode(nil))
	require.NoError(t, err)
	var b bytes.Buffer
	require.NoError(t, backup.Write(&b, s, "n1", "test", time.Now()))
	return b.Bytes()
}

// documentedRestore returns the arguments of the restore command in the recovery guide.
func documentedRestore(t *testing.T) string {
	return strings.TrimPrefix(doctest.Commands(t, runbookPage, "restore")[0], "kvnode ")
}

// Each node of a new cluster is restored with the documented command, and then started with the
// command printed by "kvnode restore".
func TestDocumentedRestoreCreatesWorkingCluster(t *testing.T) {
	slow.Test(t)
	clustertest.Exclusive(t)
	dir, base := t.TempDir(), freeport.Block(t)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "kvonce.backup"), sampleBackup(t), 0o600))
	digest := ""
	var programs []*program
	for i := range 3 {
		localize := strings.NewReplacer(guideLocation, filepath.Join(dir, "kvonce.backup"), "--id n1", fmt.Sprint("--id n", i+1),
			"/var/lib/kvonce-restored", filepath.Join(dir, fmt.Sprint("n", i+1)),
			"10.0.0.1:4201", fmt.Sprint("127.0.0.1:", base+101), "10.0.0.2:4201", fmt.Sprint("127.0.0.1:", base+102), "10.0.0.3:4201", fmt.Sprint("127.0.0.1:", base+103))
		code, out, errs := runMain(nil, strings.Fields(localize.Replace(documentedRestore(t)))...)
		require.Zero(t, code, errs)
		require.Contains(t, out, "Consumers are paused")
		digestLine := regexp.MustCompile(`(?m)^digest .*$`).FindString(out)
		require.NotEmpty(t, digestLine)
		if digest == "" {
			digest = digestLine
		}
		require.Equal(t, digest, digestLine)
		command := regexp.MustCompile(`(?m)^  kvnode (.*) \.\.\.$`).FindStringSubmatch(out)
		require.NotNil(t, command, out)
		programs = append(programs, start(t, append(strings.Fields(command[1]), fmt.Sprint("--listen-client=127.0.0.1:", base+i+1),
			fmt.Sprint("--listen-raft=127.0.0.1:", base+i+101), fmt.Sprint("--listen-http=127.0.0.1:", base+i+201))...))
	}
	require.Eventually(t, func() bool {
		r, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d/v1/kv/k", base+203))
		if err != nil {
			return false
		}
		defer r.Body.Close()
		return r.StatusCode == http.StatusOK
	}, clustertest.ReadyTimeout, 20*time.Millisecond)
	for _, p := range programs {
		p.signal(os.Interrupt)
		p.requireExit(0)
	}
}

func TestRestoreRejectsFileThatIsNotABackup(t *testing.T) {
	dir := t.TempDir()
	args := []string{"restore", "restore_test.go", "--id=n1", "--data-dir=" + filepath.Join(dir, "n1"), "--initial-cluster=n1=127.0.0.1:4201"}
	code, _, errs := runMain(nil, args...)
	require.Equal(t, 1, code)
	require.Contains(t, errs, "cannot restore restore_test.go: the file is not a kvonce backup")
	require.NoDirExists(t, filepath.Join(dir, "n1"))
	args[1] = "-"
	_, _, errs = runMain(nil, args...)
	require.Contains(t, errs, "the file is empty", "standard input is read")
}

// The "restore", "recover" and "admin" commands accept a node's configuration file, and the
// restored data directory stores the cluster name.
func TestSubcommandsAcceptNodeConfigFile(t *testing.T) {
	dir := t.TempDir()
	saved, config, data := filepath.Join(dir, "backup"), filepath.Join(dir, "kvnode.yaml"), filepath.Join(dir, "data")
	require.NoError(t, os.WriteFile(saved, sampleBackup(t), 0o600))
	text := "id: n1\ndata-dir: " + data + "\ninitial-cluster: {n1: '127.0.0.1:4201'}\nlog-level: warn\n"
	require.NoError(t, os.WriteFile(config, []byte(text), 0o600))
	requireOutput := func(want string, args ...string) {
		t.Helper()
		_, out, errs := runMain(nil, args...)
		require.Contains(t, out+errs, want)
	}
	requireOutput("every client has full access", "restore", saved, "--config", config, "--pause-consumers=false")
	requireOutput("n1 of cluster", "recover", "--config", config)
	requireOutput("nothing to recover. Start it", "recover", "--config", config, "--confirm")
	requireOutput("consumers were not paused", "recover", "--config", config, "--confirm", "--pause-consumers")
	requireOutput("cannot reach a node in data directory "+data, "admin", "state", "--config", config)
	requireOutput("cluster-name: shop # flags.yaml", "config", "show", "--id=n1", "--data-dir", data)

	paused := filepath.Join(dir, "paused")
	requireOutput("resume --all", "restore", saved, "--config", config, "--data-dir", paused)
	requireOutput("All consumers were already paused", "recover", "--config", config, "--data-dir", paused, "--confirm")

	require.NoError(t, os.WriteFile(config, []byte(text+"confirm: true\n"), 0o600))
	requireOutput("confirm: unknown option", "recover", "--config", config)
}
