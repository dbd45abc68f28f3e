package main

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// The test simulates a panic with SIGQUIT, because the Go runtime handles both in the same way.
func TestExitCodesAsPID1(t *testing.T) {
	slow.Test(t)
	if os.Getuid() != 0 {
		t.Skip("creating a PID namespace requires root")
	}
	for sig, want := range map[syscall.Signal]int{syscall.SIGTERM: 0, syscall.SIGQUIT: 128 + int(syscall.SIGABRT)} {
		var log lockedbuffer.Buffer
		cmd := exec.CommandContext(t.Context(), clustertest.Build(t), nodeArgs(t.TempDir(), freeport.Block(t))...)
		cmd.Dir, cmd.Stderr = t.TempDir(), &log
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}
		_, err := cmd.StdinPipe() // the node stops when this pipe closes
		require.NoError(t, err)
		require.NoError(t, cmd.Start())
		require.Eventually(t, func() bool { return strings.Contains(log.String(), "msg=leading") },
			clustertest.ReadyTimeout, 20*time.Millisecond)
		require.NoError(t, cmd.Process.Signal(sig))
		err = cmd.Wait()
		require.Equal(t, want, cmd.ProcessState.ExitCode(), "%v: %v", sig, err)
	}
}
