package main

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

func TestNodeFlagValuesAreNormalized(t *testing.T) {
	var o nodeOptions
	fs := o.flags()
	require.NoError(t, parse(fs, []string{"--id", "n1", "--initial-cluster", "n1=127.0.0.1:4201, n2 = 127.0.0.1:04202,", "--setting", "window = 010, max_clients=9",
		"--listen-http", " 127.0.0.1:04301", "--batch-bytes", "08192"}, []string{"KVNODE_DATA_DIR=", "KVNODE_LISTEN_RAFT="}))
	require.NoError(t, o.finish(fs))
	require.Equal(t, []node.Peer{{ID: "n1", RaftAddress: "127.0.0.1:4201"}, {ID: "n2", RaftAddress: "127.0.0.1:4202"}}, o.config.InitialCluster)
	require.Equal(t, []uint64{10, 9}, []uint64{o.config.Settings[fsm.Window], o.config.Settings[fsm.MaxClients]})
	require.Equal(t, "127.0.0.1:4301", o.config.ListenHTTP)
	require.Equal(t, 8192, o.config.Tuning.BatchBytes)
	require.Equal(t, "./kvonce-node", o.config.DataDir, "an empty environment variable counts as unset")
	require.Equal(t, "127.0.0.1:4201", o.config.ListenRaft)
}

func TestLocalFlagValuesAreNormalized(t *testing.T) {
	var o localOptions
	require.NoError(t, parse(o.flags(), []string{"--base-port", "056534"}, []string{"KVNODE_NODES= 05"}))
	require.Equal(t, []int{56534, 5}, []int{o.basePort, o.nodes})
}

func TestFlagsMayPrecedeCommand(t *testing.T) {
	for line, want := range map[string]string{
		"--data-dir ./nowhere -o json admin state": "cannot reach a node in data directory ./nowhere",
		"--nodes 0 local":                          "--nodes is 0",
		"--nodes 3 local -- --batch-bytes 1":       "--batch-bytes is 1",
		"--id n1 admin state":                      "--id",
	} {
		code, stdout, stderr := runMain(nil, strings.Fields(line)...)
		require.NotZero(t, code, line)
		require.Contains(t, stderr, want, line)
		require.Empty(t, stdout, line)
	}
}

// Each flag must take a value in all commands or in none. Otherwise the parser cannot find the
// command name among the flags.
func TestFlagsWithSameNameHaveSameSyntax(t *testing.T) {
	var l localOptions
	var a adminOptions
	all := allFlags()
	for _, fs := range []*pflag.FlagSet{l.flags(), a.flags()} {
		fs.VisitAll(func(f *pflag.Flag) { require.Equal(t, all.Lookup(f.Name).NoOptDefVal, f.NoOptDefVal, f.Name) })
	}
}

type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, errors.New("no space left") }

func TestFailureToWriteOutputIsAnError(t *testing.T) {
	for _, args := range []string{"help", "version", "local --help"} {
		var errs bytes.Buffer
		m := &Main{Args: strings.Fields(args), Stdout: fullDisk{}, Stderr: &errs}
		require.Equal(t, node.ExitOther, m.Run(context.Background()), args)
		require.Equal(t, "kvnode: standard output: no space left\n", errs.String())
	}
}

func TestFlagsEnvironmentAndFileAcceptUnitsAndMixedCase(t *testing.T) {
	var args, env []string
	var yaml string
	for name, value := range map[string]string{
		"backup-every": "30d", "snapshot-bytes": "8GiB", "batch-bytes": "64kib", "join": "Yes",
		"log-level": "WARN", "log-format": "Json", "log-store": "BoltDB",
		"setting": "KEY_SPACE_BYTES=16GiB,inbox-retention-ms=30d,open_metrics=False",
	} {
		args = append(args, "--"+name+"="+value)
		env = append(env, envVariable(name)+"="+value)
		yaml += name + ": " + value + "\n"
	}
	file := filepath.Join(t.TempDir(), "kvnode.yaml")
	require.NoError(t, os.WriteFile(file, []byte(yaml), 0o600))
	for name, source := range map[string]struct{ args, env []string }{
		"flags": {args: args}, "environment": {env: env}, "file": {args: []string{"--config", file}},
	} {
		t.Run(name, func(t *testing.T) {
			var o nodeOptions
			fs, c := o.flags(), &o.config
			require.NoError(t, parse(fs, source.args, source.env))
			require.NoError(t, o.finish(fs))
			require.Equal(t, 30*24*time.Hour, c.Backups.Every)
			require.Equal(t, uint64(8<<30), c.Tuning.SnapshotBytes)
			require.Equal(t, 64<<10, c.Tuning.BatchBytes)
			require.True(t, c.Join)
			require.Equal(t, []string{"warn", "json", "boltdb"}, []string{o.logLevel, o.logFormat, c.LogStore})
			require.Equal(t, []uint64{16 << 30, 30 * 86_400_000, 0},
				[]uint64{c.Settings[fsm.KeySpaceBytes], c.Settings[fsm.InboxRetention], c.Settings[fsm.OpenMetrics]})

			c.DataDir = t.TempDir()
			require.NoError(t, o.saveFlags(fs))
			saved, err := os.ReadFile(filepath.Join(c.DataDir, flagsFile))
			require.NoError(t, err)
			require.Equal(t, "join: true\nbackup-every: 720h0m0s\n", string(saved), "earlier releases must parse it")
		})
	}
}

func TestValuesShownInSettingsHelpCanBeParsed(t *testing.T) {
	code, stdout, _ := runMain(nil, "help", "settings")
	require.Zero(t, code)
	require.Contains(t, stdout, "require_tls (true or false; default false)")
	for _, s := range fsm.SettingInfos() {
		require.Contains(t, stdout, s.Name)
		require.Contains(t, strings.Join(strings.Fields(stdout), " "), s.Description)
		for _, want := range []uint64{s.Min, s.Default, s.Max} {
			got, err := typed.Setting(s.Unit, formatSetting(s, want))
			require.NoError(t, err, s.Name)
			require.Equal(t, want, got, s.Name)
		}
	}
}

func TestHelpLinesDoNotExceedMaximumWidth(t *testing.T) {
	for _, topic := range append(commandNames(), "settings") {
		code, stdout, _ := runMain(nil, "help", topic)
		require.Zero(t, code, topic)
		for line := range strings.SplitSeq(stdout, "\n") {
			require.LessOrEqual(t, len(line), helpWidth, line)
		}
	}
}
