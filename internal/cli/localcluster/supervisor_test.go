//go:build unix

package localcluster

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

// scriptCluster is a cluster that runs a shell script in place of kvnode until the test ends.
type scriptCluster struct {
	*Cluster
	output *lockedbuffer.Buffer
	stop   context.CancelFunc
	runErr chan error
}

func runScript(t *testing.T, script string, nodes int, delay time.Duration) *scriptCluster {
	return runScriptWithStopTimeout(t, script, nodes, delay, time.Minute)
}

func runScriptWithStopTimeout(t *testing.T, script string, nodes int, delay, timeout time.Duration) *scriptCluster {
	t.Helper()
	dir := t.TempDir()
	binary := filepath.Join(dir, "kvnode")
	require.NoError(t, os.WriteFile(binary, []byte("#!/bin/sh\n"+script), 0o700))
	s := &scriptCluster{output: &lockedbuffer.Buffer{}, runErr: make(chan error, 1)}
	var err error
	s.Cluster, err = New(Config{Binary: binary, Nodes: nodes, BasePort: freeport.Block(t), DataDir: filepath.Join(dir, "data"), RestartDelay: delay, Log: s.output})
	require.NoError(t, err)
	s.stopTimeout = timeout
	ctx, cancel := context.WithCancel(context.Background())
	s.stop = cancel
	go func() { s.runErr <- s.Run(ctx); close(s.runErr) }()
	t.Cleanup(func() {
		cancel()
		<-s.runErr
	})
	return s
}

func (s *scriptCluster) eventually(t *testing.T, condition func() bool) {
	t.Helper()
	require.Eventually(t, condition, time.Minute, 5*time.Millisecond, "%s", s.output)
}

const exitOnStop = "read line\n" // the script exits when it reads "stop" or when stdin closes

func TestSupervisorDoesNotRestartAfterFatalExitCode(t *testing.T) {
	for _, code := range []string{"2", "10"} {
		s := runScript(t, "echo the way out\nexit "+code, 2, time.Millisecond)
		require.ErrorIs(t, <-s.runErr, ErrAllGaveUp)
		require.Contains(t, s.output.String(), "n2 exited (exit status "+code+") and will not be restarted")
		require.Contains(t, s.output.String(), "the way out")
		state := s.Node("n1").State()
		require.True(t, state.GaveUp && !state.Wanted && state.Starts == 1, "%+v", state)
		require.Equal(t, "exit status "+code, state.Last.Text)
		require.ErrorIs(t, s.Node("n1").Start(t.Context()), ErrNotRunning)
	}
}

func TestSupervisorKeepsOtherNodesRunningAfterFatalExit(t *testing.T) {
	s := runScript(t, `case "$1" in --id=n2) exit 10;; esac`+"\n"+exitOnStop, 3, time.Millisecond)
	s.eventually(t, func() bool {
		return s.Node("n2").State().GaveUp && s.Node("n1").State().PID > 0 && s.Node("n3").State().PID > 0
	})
	s.stop()
	require.NoError(t, <-s.runErr)
	require.Contains(t, s.output.String(), "n1 stopped (exit status 0)")
}

func TestSupervisorBacksOffBetweenRestarts(t *testing.T) {
	s := runScript(t, "exit 1", 1, 2*time.Millisecond)
	s.eventually(t, func() bool { return s.Node("n1").State().Starts >= 4 })
	for _, delay := range []string{"2ms", "4ms", "8ms"} {
		require.Contains(t, s.output.String(), "n1 exited (exit status 1), restarting in "+delay)
	}
}

func TestSupervisorRestartsKilledNodeWithoutBackoff(t *testing.T) {
	s := runScript(t, exitOnStop, 1, 2*time.Millisecond)
	for i := range 3 {
		s.eventually(t, func() bool { return s.Node("n1").State().Starts == i+1 && s.Node("n1").State().PID > 0 })
		exit, err := s.Node("n1").Kill(t.Context())
		require.NoError(t, err)
		require.Equal(t, Exit{-1, "signal: killed"}, exit)
	}
	require.Equal(t, 3, strings.Count(s.output.String(), "restarting in 2ms"), "%s", s.output)
}

func TestKilledNodeStaysDownWhenAutomaticRestartIsDisabled(t *testing.T) {
	s := runScript(t, exitOnStop, 1, 0)
	n := s.Node("n1")
	_, err := n.Kill(t.Context())
	require.NoError(t, err)
	require.Zero(t, n.State().PID)
	exit, err := n.Wait(t.Context())
	require.NoError(t, err)
	require.Equal(t, -1, exit.Code, "Wait must return the previous exit status")
	require.NoError(t, n.Start(t.Context()))
	require.NoError(t, n.Start(t.Context()), "starting a running node must be a no-op")
	require.Equal(t, 2, n.State().Starts)
	exit, err = n.Stop(t.Context())
	require.NoError(t, err)
	require.Equal(t, "signal: terminated", exit.Text)
	require.NoError(t, n.Restart(t.Context()), "Restart must start a stopped node")
	require.Equal(t, 3, n.State().Starts)
	require.NoError(t, n.Restart(t.Context()))
	require.Equal(t, 4, n.State().Starts)
	_, err = n.Stop(t.Context())
	require.NoError(t, err)
	require.ErrorIs(t, n.Pause(t.Context()), ErrNotUp)
}

func TestSupervisorKillsNodeAfterStopTimeout(t *testing.T) {
	s := runScriptWithStopTimeout(t, "trap '' TERM\nwhile true; do read line; read line; sleep 0.01; done", 1, 0, 200*time.Millisecond)
	n := s.Node("n1")
	s.eventually(t, func() bool { return n.State().PID > 0 })
	s.stop()
	require.NoError(t, <-s.runErr)
	require.Contains(t, s.output.String(), "n1 did not stop within 200ms; killing it")
}

func TestSupervisorStopsAPausedNode(t *testing.T) {
	s := runScript(t, exitOnStop, 1, 0)
	require.NoError(t, s.Node("n1").Pause(t.Context()))
	s.stop()
	require.NoError(t, <-s.runErr)
	require.Contains(t, s.output.String(), "n1 stopped (exit status 0)")
}

func TestNodesHaveTheirOwnProcessGroup(t *testing.T) {
	s := runScript(t, exitOnStop, 1, 0)
	n := s.Node("n1")
	s.eventually(t, func() bool { return n.State().PID > 0 })
	group, err := syscall.Getpgid(n.State().PID)
	require.NoError(t, err)
	require.Equal(t, n.State().PID, group)
}
