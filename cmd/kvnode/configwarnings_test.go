package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// runNodeUntil runs a node in this process until done returns true for its log.
func runNodeUntil(t *testing.T, args []string, done func(log string) bool) string {
	stdin, stop := io.Pipe()
	var log lockedbuffer.Buffer
	m := &Main{Args: withFastElection(args), Stdin: stdin, Stdout: io.Discard, Stderr: &log}
	ended := make(chan int, 1)
	go func() { ended <- m.Run(t.Context()) }()
	defer func() { _ = stop.Close(); <-ended }()
	require.Eventually(t, func() bool { return done(log.String()) || len(ended) > 0 }, time.Minute, 10*time.Millisecond)
	require.Empty(t, ended, log.String())
	return log.String()
}

func TestMoveToAConfigFileReportsDroppedSafeguardsAndIgnoredSettings(t *testing.T) {
	slow.Test(t)
	dir := t.TempDir()
	data, config := filepath.Join(dir, "n1"), filepath.Join(dir, "kvnode.yaml")
	args := nodeArgs(dir, freeport.Block(t))
	safeguards := []string{"--backup-dir=" + dir + "/files", "--audit-log=" + dir + "/audit", "--backup-to=" + dir + "/store"}
	first := append([]string{"--setting=max_clients=500,inbox_memory_bytes=128MiB", "--backup-keep=3"}, args...)
	log := runNodeUntil(t, append(first, safeguards...), func(string) bool {
		_, err := os.Stat(filepath.Join(data, settingsFile))
		return err == nil
	})
	require.NotContains(t, log, "is ignored")

	require.NoError(t, os.WriteFile(config, []byte("cluster-name: kvonce\nbackup-keep: 24\n"+
		"setting: {max_clients: 900, inbox_memory_bytes: 128MiB}\n"), 0o600))
	args = append(args, "--config="+config)
	code, _, checked := runMain(nil, append([]string{"config", "check"}, args...)...)
	require.Zero(t, code, checked)
	require.Equal(t, 4, strings.Count(checked, "warning: "), checked)
	const ignored = "setting max_clients=900 is ignored, because the cluster already has max_clients=500"
	log = runNodeUntil(t, args, func(log string) bool { return strings.Contains(log, ignored) })
	for _, want := range append(safeguards, ignored) {
		require.Contains(t, checked, want)
		require.Contains(t, log, want)
	}

	require.NoError(t, os.Remove(filepath.Join(data, settingsFile)))
	_, _, checked = runMain(nil, append([]string{"config", "check"}, args...)...)
	require.Contains(t, checked, "settings apply only to a new cluster")
}

func TestSettingThatAwaitsAFeatureLevelIsNotIgnored(t *testing.T) {
	configured := []fsm.Change{{Setting: fsm.InboxMemoryBytes, Value: 1 << 27}}
	cluster := clusterSettings{Level: 1, Values: map[string]uint64{"inbox_memory_bytes": 1 << 28}}
	require.Empty(t, cluster.ignored(configured))
	cluster.Level = fsm.FeatureLevel
	require.Len(t, cluster.ignored(configured), 1)
}

// The install guide raises the quotas that the shipped configuration file has set.
func TestSettingThatTheClusterChangedLaterIsNotIgnored(t *testing.T) {
	configured := []fsm.Change{{Setting: fsm.InboxRecords, Value: 1000}}
	born := clusterSettings{Level: fsm.FeatureLevel, Values: map[string]uint64{"inbox_records": 1000}}
	born.adopt(configured, clusterSettings{})
	raised := clusterSettings{Level: fsm.FeatureLevel, Values: map[string]uint64{"inbox_records": 5000}}
	require.Len(t, raised.ignored(configured), 1)
	raised.adopt(configured, born)
	require.Empty(t, raised.ignored(configured))

	edited := []fsm.Change{{Setting: fsm.InboxRecords, Value: 2000}}
	raised.adopt(edited, raised)
	require.Len(t, raised.ignored(edited), 1)
}
