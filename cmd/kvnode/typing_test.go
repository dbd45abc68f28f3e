package main

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/node"
)

func TestNodeFlagsAsTyped(t *testing.T) {
	var o nodeOptions
	fs := o.flags()
	require.NoError(t, parse(fs, []string{"--id", "n1", "--initial-cluster", "n1=127.0.0.1:4201, n2 = 127.0.0.1:04202,", "--setting", "window = 010, max_clients=9",
		"--listen-http", " 127.0.0.1:04301", "--batch-bytes", "08192"}, []string{"KVNODE_DATA_DIR=", "KVNODE_LISTEN_RAFT="}))
	require.NoError(t, o.finish(fs))
	require.Equal(t, []node.Peer{{ID: "n1", RaftAddress: "127.0.0.1:4201"}, {ID: "n2", RaftAddress: "127.0.0.1:4202"}}, o.config.InitialCluster)
	require.Equal(t, []uint64{10, 9}, []uint64{o.config.Settings[fsm.Window], o.config.Settings[fsm.MaxClients]})
	require.Equal(t, "127.0.0.1:4301", o.config.ListenHTTP)
	require.Equal(t, 8192, o.config.Tuning.BatchBytes)
	require.Equal(t, "./kvonce-node", o.config.DataDir, "a variable without text is none")
	require.Equal(t, "127.0.0.1:4201", o.config.ListenRaft)
}

func TestLocalFlagsAsTyped(t *testing.T) {
	var o localOptions
	require.NoError(t, parse(o.flags(), []string{"--base-port", "056534"}, []string{"KVNODE_NODES= 05"}))
	require.Equal(t, []int{56534, 5}, []int{o.basePort, o.nodes})
}

func TestFlagsMayStandBeforeTheCommand(t *testing.T) {
	for typed, says := range map[string]string{
		"--data-dir ./nowhere -o json admin state": "no node answers on ./nowhere",
		"--nodes 0 local":                          "--nodes is 0",
		"--nodes 3 local -- --batch-bytes 1":       "--batch-bytes is 1",
		"--id n1 admin state":                      "--id",
	} {
		code, stdout, stderr := runMain(nil, strings.Fields(typed)...)
		require.NotZero(t, code, typed)
		require.Contains(t, stderr, says, typed)
		require.Empty(t, stdout, typed)
	}
}

// Where a command stands among flags can be told only when each flag takes a value in all commands, or in none.
func TestFlagsOfOneNameAreAlike(t *testing.T) {
	var l localOptions
	var a adminOptions
	all := everyFlag()
	for _, fs := range []*pflag.FlagSet{l.flags(), a.flags()} {
		fs.VisitAll(func(f *pflag.Flag) { require.Equal(t, all.Lookup(f.Name).NoOptDefVal, f.NoOptDefVal, f.Name) })
	}
}

type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, errors.New("no space left") }

func TestLostOutputIsAnError(t *testing.T) {
	for _, args := range []string{"help", "version", "local --help"} {
		var errs bytes.Buffer
		m := &Main{Args: strings.Fields(args), Stdout: fullDisk{}, Stderr: &errs}
		require.Equal(t, node.ExitOther, m.Run(context.Background()), args)
		require.Equal(t, "kvnode: standard output: no space left\n", errs.String())
	}
}
