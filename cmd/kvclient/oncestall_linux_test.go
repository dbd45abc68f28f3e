package main

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// triggerWriter calls trigger before it passes on data that contains the marker.
type triggerWriter struct {
	io.Writer
	marker  string
	trigger func()
}

func (w triggerWriter) Write(data []byte) (int, error) {
	if bytes.Contains(data, []byte(w.marker)) {
		w.trigger()
	}
	return w.Writer.Write(data)
}

// allThreadsStopped reports whether SIGSTOP has taken effect, which can be late on a busy machine.
func allThreadsStopped(pid int) bool {
	paths, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
	return !slices.ContainsFunc(paths, func(path string) bool {
		status, _ := os.ReadFile(path)
		return !bytes.Contains(status, []byte("(stopped)"))
	})
}

// proxyThatPauses returns an address that leads to a node, and pauses the node just before it first
// receives the marker.
func proxyThatPauses(t *testing.T, n *localcluster.Node, marker string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	pause := sync.OnceFunc(func() {
		assert.NoError(t, n.Pause(t.Context()))
		assert.Eventually(t, func() bool { return allThreadsStopped(n.State().PID) }, jobTestTimeout, time.Millisecond)
	})
	forward := func(caller net.Conn) {
		defer caller.Close()
		node, err := net.Dial("tcp", n.ClientAddress())
		if err != nil {
			return
		}
		defer node.Close()
		go func() { _, _ = io.Copy(caller, node) }()
		_, _ = io.Copy(triggerWriter{node, marker, pause}, caller)
	}
	go func() {
		for {
			caller, err := listener.Accept()
			if err != nil {
				return
			}
			go forward(caller)
		}
	}()
	return listener.Addr().String()
}

// The cluster grants the lease only after kvclient has given up. Unless kvclient then releases it, a
// run that never started becomes uncertain.
func TestJobThatNeverStartedIsRetriedAfterAStall(t *testing.T) {
	slow.Test(t)
	for name, signalled := range map[string]bool{"timeout": false, "signal": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := clustertest.Start(t, localcluster.Config{Nodes: 1})
			f, node := newJobFixture(t, c), c.Nodes()[0]
			stalled := f.script(effectScript, "--timeout=10s", "--endpoints="+proxyThatPauses(t, node, f.name)).start()
			if signalled {
				f.await("the request", func() bool { return node.State().Paused })
				require.NoError(t, stalled.Process.Signal(syscall.SIGTERM))
			}
			f.await("a message", func() bool { return stalled.stderr.String() != "" })
			require.Contains(t, stalled.stderr.String(), "the command was not started")
			require.NoError(t, node.Continue(t.Context()))
			require.NotZero(t, stalled.exitCode())
			require.Contains(t, stalled.stderr.String(), "any lease has been released")

			f.script(effectScript).requireExit(0, "")
			f.requireDoneOnce()
		})
	}
}
