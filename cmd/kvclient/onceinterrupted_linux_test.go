package main

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// payingScript has its side effect before anything interrupts it.
const payingScript = effectScript + "; echo $PPID > supervisor; sleep 150 & echo $$ > started; wait"

// unsuccessfulRuns holds the ways in which a run can end after its side effect, without a success.
// Each returns when kvclient has exited.
var unsuccessfulRuns = map[string]func(f *jobFixture, flags []string){
	"the command fails": func(f *jobFixture, flags []string) {
		f.script(effectScript+"; exit 1", flags...).requireExit(1, "exited with code 1")
	},
	"kvclient is killed": func(f *jobFixture, flags []string) {
		p := f.running(payingScript, flags...)
		require.NoError(f.t, p.Process.Kill())
		p.requireExit(-1, "")
	},
	"the command is killed": func(f *jobFixture, flags []string) {
		p := f.running(payingScript, flags...)
		require.NoError(f.t, syscall.Kill(f.pid("started"), syscall.SIGKILL))
		p.requireExit(137, "signal 9")
	},
	"the supervisor is killed": func(f *jobFixture, flags []string) {
		p := f.running(payingScript, flags...)
		require.NoError(f.t, syscall.Kill(f.pid("supervisor"), syscall.SIGKILL))
		p.requireExit(137, "lost its supervisor")
	},
	"a shell reports its killed child": func(f *jobFixture, flags []string) {
		f.script(effectScript+"; sh -c 'kill -KILL $$'; exit $?", flags...).requireExit(137, "code 137")
	},
	"SIGTERM": func(f *jobFixture, flags []string) {
		p := f.running(payingScript, flags...)
		require.NoError(f.t, p.Process.Signal(syscall.SIGTERM))
		p.requireExit(143, "signal 15")
	},
	"the command handles a SIGTERM to its group": func(f *jobFixture, flags []string) {
		p := f.running("trap 'exit 1' TERM; "+payingScript, flags...)
		f.await("the supervisor to leave the group", func() bool {
			group, _ := syscall.Getpgid(f.pid("supervisor"))
			return group != p.Process.Pid
		})
		require.NoError(f.t, syscall.Kill(-p.Process.Pid, syscall.SIGTERM))
		p.requireExit(1, "exited with code 1")
	},
	"timeout": func(f *jobFixture, flags []string) {
		f.script(effectScript+"; timeout 0.1 sleep 150", flags...).requireExit(124, "code 124")
	},
	"the lease is lost": func(f *jobFixture, flags []string) {
		p := f.running("trap 'exit 1' TERM; "+payingScript, flags...)
		require.NoError(f.t, p.Process.Signal(syscall.SIGSTOP))
		f.await("the command to stop", func() bool { return syscall.Kill(f.pid("started"), 0) != nil })
		require.NoError(f.t, p.Process.Signal(syscall.SIGCONT))
		p.requireExit(exitUnknown, "LEASE_OVER")
	},
}

func TestUnsuccessfulJobDoesNotRepeatUnlessItIsRerunnable(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Nodes: 1})
	for name, run := range unsuccessfulRuns {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newJobFixture(t, c)
			run(f, []string{shortLease})
			f.takeOver(effectScript).requireExit(exitUnknown, "UNCERTAIN: an earlier attempt failed or was interrupted")
			f.script(effectScript, rerunnable).requireExit(exitUnknown, "UNCERTAIN")
			require.Equal(t, "ran\n", f.read("effects"))
		})
		t.Run(name+", rerunnable", func(t *testing.T) {
			t.Parallel()
			f := newJobFixture(t, c)
			run(f, []string{shortLease, rerunnable})
			f.takeOver(effectScript, rerunnable).requireExit(0, "")
			require.Equal(t, "ran\nran\n", f.read("effects"))
		})
	}
}

func TestFailedJobCanBeResolvedAtOnce(t *testing.T) {
	slow.Test(t)
	f := newJobFixture(t, clustertest.Start(t, localcluster.Config{Nodes: 1}))
	for _, flags := range [][]string{{"--lease=1h"}, {"--lease=1h", "--at-most-once"}} {
		f.script("exit 1", flags...).requireExit(1, "it will not be retried")
		f.script(effectScript, flags...).requireExit(exitUnknown, "kvclient inbox resolve")
		f.admin("inbox", "resolve", f.name, "key", "--not-applied")
	}
	f.script(effectScript).requireExit(0, "")
	f.requireDoneOnce()
}

// These are the two upgrade steps for a job that must be retried until its database is ready.
func TestJobCanWaitForAPrecondition(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Nodes: 1})
	for name, line := range map[string]string{
		"rerunnable":    `"$0" once "$1" key --rerunnable -- sh -c "test -e proceed && $2"`,
		"outside check": `test -e proceed && "$0" once "$1" key -- sh -c "$2"`,
	} {
		t.Run(name, func(t *testing.T) {
			f := newJobFixture(t, c)
			invocation := func() *jobProcess { return f.process("sh", "-c", line, f.path, f.name, effectScript) }
			invocation().requireExit(1, "")
			f.proceed()
			invocation().requireExit(0, "")
			f.requireDoneOnce()
		})
	}
}

func TestJobWhoseSuccessIsNotRecordedDoesNotRepeat(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Nodes: 1})
	f := newJobFixture(t, c)
	p := f.running(gatedScript, shortLease, "--timeout=3s")
	_, err := c.Nodes()[0].Stop(t.Context())
	require.NoError(t, err)
	f.proceed()
	p.requireExit(exitUnknown, "record it with `kvclient inbox resolve "+f.name+" key --applied`")

	require.NoError(t, c.Nodes()[0].Start(t.Context()))
	f.takeOver(effectScript).requireExit(exitUnknown, "UNCERTAIN")
	f.admin("inbox", "resolve", f.name, "key", "--applied")
	f.requireDoneOnce()
}
