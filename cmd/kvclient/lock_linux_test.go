package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// shortTTL is the flag for tests that wait for a lock to expire.
const shortTTL = "--ttl=8s"

func TestLockCommands(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Nodes: 1})
	for name, test := range map[string]func(*testing.T, *jobFixture){
		"queue":          testLockQueue,
		"hosts":          testHoldersShowTheirHosts,
		"exit codes":     testLockExitCodes,
		"forced release": testLockForcedRelease,
		"suspended":      testLockSuspended,
		"terminated":     testLockTerminated,
		"journal":        testLockJournal,
		"ephemeral":      testPutEphemeral,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, newJobFixture(t, c))
		})
	}
}

func (f *jobFixture) locked(script string, flags ...string) *jobProcess {
	script = `PATH="` + filepath.Dir(f.path) + `:$PATH"; ` + script
	return f.process(f.path, append(append([]string{"lock", f.name}, flags...), "--", "sh", "-c", script)...)
}

func (f *jobFixture) awaitOutput(output interface{ String() string }, text string) {
	f.t.Helper()
	f.await(text, func() bool { return strings.Contains(output.String(), text) })
}

func testHoldersShowTheirHosts(t *testing.T, f *jobFixture) {
	host, err := os.Hostname()
	require.NoError(t, err)
	holder := f.locked("kvclient locks").requireExit(0, "")
	require.Contains(t, holder.stdout.String(), "kvclient lock@"+host+"[")

	owner := f.process(f.path, "put", "--ephemeral", f.name, "up").start()
	f.awaitOutput(&owner.stdout, "OK")
	require.Contains(t, f.admin("clients", "--name", "kvclient put --ephemeral"), "@"+host+"[")
}

func testLockQueue(t *testing.T, f *jobFixture) {
	follower := f.process(f.path, "holder", f.name, "--follow").start()
	f.awaitOutput(&follower.stdout, "none\n")
	first := f.locked(`echo $KVONCE_LOCK_TOKEN > token; `+gatedScript, "--value", "first").start()
	f.pid("started")
	require.Regexp(t, `^`+strings.TrimSpace(f.read("token"))+`\t.*#\d{20}\tfirst$`, f.admin("holder", f.name))
	f.locked(effectScript, "--no-wait").requireExit(exitRejected, "LOCK_HELD")
	require.Empty(t, f.locked(effectScript, "--no-wait", "--quiet").requireExit(exitRejected, "").stderr.String())
	f.locked(effectScript, "--wait=6s").requireExit(exitRejected, "--wait 6s")

	interrupted, second := f.locked(effectScript).start(), f.locked("echo second >> effects", "--value", "second").start()
	f.awaitOutput(&interrupted.stderr, "waiting for lock")
	f.awaitOutput(&second.stderr, "waiting for lock")
	require.NoError(t, interrupted.Process.Signal(syscall.SIGTERM))
	interrupted.requireExit(exitInterrupted, "")
	f.proceed()
	first.requireExit(0, "")
	second.requireExit(0, "")
	require.Equal(t, "ran\nsecond\n", f.read("effects"))
	f.process(f.path, "holder", f.name).requireExit(exitNotFound, "no holder")
	f.awaitOutput(&follower.stdout, "\tsecond\nnone\n")
	require.NoError(t, follower.Process.Signal(syscall.SIGINT))
	follower.requireExit(exitInterrupted, "")
}

func testLockExitCodes(t *testing.T, f *jobFixture) {
	f.locked("exit 42").requireExit(42, "exited with code 42")
	f.process(f.path, "lock", f.name, "--no-wait", "--", "./missing").requireExit(127, "could not start")
	f.locked("true", "--ttl=1s").requireExit(exitUsage, "check --ttl")
	for range 2 {
		f.process(f.path, "lock", f.name, "--no-wait", "--", f.path, "once", f.name, "key", "--", "sh", "-c", effectScript).requireExit(0, "")
	}
	f.requireDoneOnce()
}

func testLockForcedRelease(t *testing.T, f *jobFixture) {
	p := f.locked(`kvclient incr fenced --fence "$KVONCE_LOCK_KEY" && ` + treeScript).start()
	f.pid("started")
	key := strings.Split(f.admin("holder", f.name), "\t")[1]
	f.admin("delete", key)
	p.requireExit(exitUnknown, "the lock's key was deleted")
	f.process(f.path, "incr", "fenced", "--fence", key).requireExit(exitRejected, "LOCK_LOST")
	require.Equal(t, "1", f.admin("get", "fenced"))
	f.locked(successorScript).requireExit(0, "")
}

func testLockSuspended(t *testing.T, f *jobFixture) {
	p := f.locked(treeScript, shortTTL).start()
	f.pid("started")
	require.NoError(t, p.Process.Signal(syscall.SIGSTOP))
	f.locked(successorScript).requireExit(0, "")
	require.NoError(t, p.Process.Signal(syscall.SIGCONT))
	p.requireExit(exitUnknown, "LOCK_LOST")
	require.Equal(t, "ran\n", f.read("effects"))
}

func testLockTerminated(t *testing.T, f *jobFixture) {
	p := f.locked(abandoningScript).start()
	f.pid("started")
	successor := f.locked(successorScript).start()
	f.awaitOutput(&successor.stderr, "waiting for lock")
	require.NoError(t, p.Process.Signal(syscall.SIGTERM))
	successor.requireExit(0, "")
	p.requireExit(143, "left processes running")
}

func testLockJournal(t *testing.T, f *jobFixture) {
	for range 2 {
		p := f.locked(`kvclient incr journaled --journal journal --fence "$KVONCE_LOCK_KEY"`).requireExit(0, "")
		require.Equal(t, "1\n", p.stdout.String())
	}
}

func testPutEphemeral(t *testing.T, f *jobFixture) {
	hold := func(flags ...string) *jobProcess {
		p := f.process(f.path, append([]string{"put", "--ephemeral", f.name, "up"}, flags...)...).start()
		f.awaitOutput(&p.stdout, "OK")
		require.Equal(t, "up", f.admin("get", f.name))
		return p
	}
	absent := func() bool { return f.process(f.path, "get", f.name).exitCode() == exitNotFound }

	p := hold("--ttl=1m")
	require.NoError(t, p.Process.Signal(syscall.SIGTERM))
	p.requireExit(0, "")
	require.True(t, absent())

	p = hold(shortTTL)
	require.NoError(t, p.Process.Signal(syscall.SIGSTOP))
	f.await("the key to expire", absent)
	require.NoError(t, p.Process.Signal(syscall.SIGCONT))
	p.requireExit(exitUnavailable, "EPHEMERAL_LOST")

	p = hold("--ttl=1m")
	f.admin("put", f.name, "replaced")
	p.requireExit(exitUnavailable, "deleted or overwritten")
	require.Equal(t, "replaced", f.admin("get", f.name))
}
