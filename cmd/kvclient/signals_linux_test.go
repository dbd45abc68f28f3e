package main

import (
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// withDefaultSignals makes a process independent of whether the tests run under nohup.
func (f *jobFixture) withDefaultSignals(args ...string) *jobProcess {
	return f.process("env", append([]string{"--default-signal=HUP", f.path}, args...)...)
}

func TestCommandsCleanUpAfterEachTerminatingSignal(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Nodes: 1})
	for _, sig := range []syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM} {
		t.Run("waiting lock, "+sig.String(), func(t *testing.T) {
			t.Parallel()
			f := newJobFixture(t, c)
			holder := f.locked(gatedScript).start()
			f.pid("started")
			waiter := f.withDefaultSignals("lock", f.name, "--ttl=1m", "--", "true").start()
			f.await("the waiter to join", func() bool { return f.admin("list", f.name+"#", "--count") == "2" })
			require.NoError(t, waiter.Process.Signal(sig))
			waiter.requireExit(exitInterrupted, "")
			f.proceed()
			holder.requireExit(0, "")
			f.locked("true", "--no-wait").requireExit(0, "")
		})
		t.Run("ephemeral key, "+sig.String(), func(t *testing.T) {
			t.Parallel()
			f := newJobFixture(t, c)
			owner := f.withDefaultSignals("put", "--ephemeral", "--ttl=1m", f.name, "up").start()
			f.awaitOutput(&owner.stdout, "OK")
			require.NoError(t, owner.Process.Signal(sig))
			owner.requireExit(0, "")
			f.process(f.path, "get", f.name).requireExit(exitNotFound, "")
		})
	}
	t.Run("ephemeral key, closed output", func(t *testing.T) {
		f := newJobFixture(t, c)
		reader, writer := newPipe(t)
		require.NoError(t, reader.Close())
		owner := f.process(f.path, "put", "--ephemeral", "--ttl=1m", f.name, "up")
		owner.Stdout = writer
		require.NotZero(t, owner.exitCode())
		f.process(f.path, "get", f.name).requireExit(exitNotFound, "")
	})
	t.Run("waiting lock, nohup", func(t *testing.T) {
		f := newJobFixture(t, c)
		holder := f.locked(gatedScript).start()
		f.pid("started")
		waiter := f.process("nohup", f.locked("true").Args...).start()
		f.awaitOutput(&waiter.stderr, "waiting for lock")
		require.NoError(t, waiter.Process.Signal(syscall.SIGHUP))
		f.proceed()
		holder.requireExit(0, "")
		waiter.requireExit(0, "")
	})
}

func TestSignalEndsACommandThatWaitsForAPipe(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Nodes: 1})
	t.Run("input", func(t *testing.T) {
		for _, args := range [][]string{{"put", "partial", "-"}, {"txn"}, {"import"}, {"snapshot", "inspect", "-"}} {
			f := newJobFixture(t, c)
			reader, writer := newPipe(t)
			_, err := writer.WriteString("{")
			require.NoError(t, err)
			p := f.withDefaultSignals(args...)
			p.Stdin = reader
			p.start()
			f.await("the input to be read", func() bool { return unreadBytes(t, reader) == 0 })
			require.NoError(t, p.Process.Signal(syscall.SIGHUP))
			p.requireExit(exitInterrupted, "interrupted")
			f.process(f.path, "get", "partial").requireExit(exitNotFound, "")
		}
	})
	t.Run("output", func(t *testing.T) {
		f := newJobFixture(t, c)
		reader, writer := newPipe(t)
		capacity, err := unix.FcntlInt(writer.Fd(), unix.F_SETPIPE_SZ, os.Getpagesize())
		require.NoError(t, err)
		f.admin("put", "long", strings.Repeat("v", capacity+1))
		p := f.withDefaultSignals("get", "long")
		p.Stdout, p.Stderr = writer, writer
		p.start()
		f.await("the pipe to fill", func() bool { return unreadBytes(t, reader) == capacity })
		require.NoError(t, p.Process.Signal(syscall.SIGTERM))
		p.requireExit(exitInterrupted, "")
	})
}

func newPipe(t *testing.T) (reader, writer *os.File) {
	reader, writer, err := os.Pipe()
	require.NoError(t, err)
	t.Cleanup(func() {
		_ = reader.Close()
		_ = writer.Close()
	})
	return reader, writer
}

func unreadBytes(t *testing.T, pipe *os.File) int {
	n, err := unix.IoctlGetInt(int(pipe.Fd()), unix.TIOCINQ)
	require.NoError(t, err)
	return n
}
