package main

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// payingScript has its side effect before anything interrupts it.
const payingScript = effectScript + "; echo $PPID > supervisor; sleep 150 & echo $$ > started; wait"

// interruptions holds the ways to interrupt a run. Each returns when kvclient has exited.
var interruptions = map[string]func(f *jobFixture, flags []string){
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

func TestInterruptedJobDoesNotRepeatUnlessItIsRerunnable(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Nodes: 1})
	for name, interrupt := range interruptions {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newJobFixture(t, c)
			interrupt(f, []string{shortLease})
			f.takeOver(effectScript).requireExit(exitUnknown, "UNCERTAIN: an earlier attempt was interrupted")
			f.script(effectScript, rerunnable).requireExit(exitUnknown, "UNCERTAIN")
			require.Equal(t, "ran\n", f.read("effects"))
		})
		t.Run(name+", rerunnable", func(t *testing.T) {
			t.Parallel()
			f := newJobFixture(t, c)
			interrupt(f, []string{shortLease, rerunnable})
			f.takeOver(effectScript, rerunnable).requireExit(0, "")
			require.Equal(t, "ran\nran\n", f.read("effects"))
		})
	}
}

func TestJobThatFailsByItselfIsRetried(t *testing.T) {
	slow.Test(t)
	f := newJobFixture(t, clustertest.Start(t, localcluster.Config{Nodes: 1}))
	f.once("--", "./missing").requireExit(127, "the next invocation retries it")
	for _, code := range []int{1, 123, 125, 128} {
		f.script(fmt.Sprint("exit ", code)).requireExit(code, "the next invocation retries it")
	}
	f.script("exit 129", shortLease).requireExit(129, "it will not be retried")
	f.await("the resolution", func() bool { return f.run("", "inbox", "resolve", f.name, "key", "--not-applied").code == 0 })
	f.script(effectScript).requireExit(0, "")
	f.requireDoneOnce()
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
