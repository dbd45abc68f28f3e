package main

import (
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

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
		reader, writer, err := os.Pipe()
		require.NoError(t, err)
		defer writer.Close()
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
