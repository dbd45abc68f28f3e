//go:build unix

package main

import (
	"bufio"
	"context"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// watchProcess is a running kvclient watch.
type watchProcess struct {
	*exec.Cmd
	t     *testing.T
	pipe  io.Closer
	lines *bufio.Scanner
}

func (b *binary) startWatch(args ...string) *watchProcess {
	ctx, cancel := context.WithTimeout(b.t.Context(), 2*time.Minute)
	b.t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, b.path, append([]string{"watch", "--endpoints", b.endpoints}, args...)...)
	cmd.Env, cmd.Stderr = append(os.Environ(), b.env...), b.t.Output()
	pipe, err := cmd.StdoutPipe()
	require.NoError(b.t, err)
	require.NoError(b.t, cmd.Start())
	return &watchProcess{cmd, b.t, pipe, bufio.NewScanner(pipe)}
}

func (w *watchProcess) expectLines(lines ...string) {
	w.t.Helper()
	for _, line := range lines {
		require.True(w.t, w.lines.Scan(), "want %q", line)
		require.Equal(w.t, line, w.lines.Text())
	}
}

func (w *watchProcess) status() syscall.WaitStatus {
	_ = w.Wait()
	return w.ProcessState.Sys().(syscall.WaitStatus)
}

func TestWatchCommand(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Nodes: 1, Flags: []string{"--watch-history-bytes=65536"}})
	b := newBinary(t, c)
	b.env = []string{"KVCLIENT_TIMEOUT=1m"}
	b.mustRun("", "put", "flags/color", "blue")
	w := b.startWatch("--prefix", "flags/", "--list")
	w.expectLines("1\treset", "1\tput\tflags/color\tblue", "1\tlisted")
	b.mustRun("", "put", "flags/color", "green")
	b.mustRun("", "delete", "flags/color")
	w.expectLines("2\tput\tflags/color\tgreen", "3\tdelete\tflags/color")

	require.NoError(t, c.Nodes()[0].Restart(t.Context()))
	b.mustRun("\x1b[2J\xff\n", "put", "flags/\t", "-")
	w.expectLines(`4	put	"flags/\t"	"\x1b[2J\xff\n"`)
	require.NoError(t, w.Process.Signal(os.Interrupt))
	require.Equal(t, exitInterrupted, w.status().ExitStatus())

	require.Regexp(t, `^\{"cluster_id":"[0-9a-f]{32}","events":\[\{"create_revision":4,"key":"flags/\\t","mod_revision":4,`+
		`"type":"put","value_base64":"G1sySv8K","version":1\}\],"listing":false,"more":false,"reset":false,"revision":4\}\n$`,
		b.mustRun("", "watch", "f", "--until=g", "--after=3", "--count=1", "--json"))
	require.Contains(t, b.mustRun("", "list", "flags/", "--consistent", "--json"), `"revision":4`)
	require.Equal(t, exitUsage, b.run("", "watch", "a", "--after=99").code)

	w = b.startWatch("idle", "--progress", "--heartbeat=1m")
	w.expectLines("4\tprogress")
	require.NoError(t, w.pipe.Close())
	began := time.Now()
	require.Equal(t, syscall.SIGPIPE, w.status().Signal())
	require.Less(t, time.Since(began), 55*time.Second, "the command exited only when it printed the next heartbeat")

	b.mustRun(strings.Repeat("v", 40<<10), "put", "large", "-")
	r := b.run("", "watch", "large", "--after=4", "--count=1")
	require.Equal(t, exitRejected, r.code)
	require.Contains(t, r.stderr, "HISTORY_GONE")
	w = b.startWatch("large", "--after=4", "--reset")
	w.expectLines("5\treset")
	require.Equal(t, exitUsage, b.run("", "watch", "large", "--reset", "--no-reset").code)

	w = b.startWatch("idle", "--list")
	w.expectLines("5\treset", "5\tlisted")
	b.mustRun("", "auth", "enable")
	require.Equal(t, exitNotAllowed, w.status().ExitStatus())
}
