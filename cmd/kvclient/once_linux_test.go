package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// shortLease is the flag for tests that wait for a lease to expire. It leaves timing margins of at
// least 3 s.
const shortLease = "--lease=9s"

const rerunnable = "--rerunnable"

func TestOnceCommand(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Nodes: 1})
	for name, test := range map[string]func(*testing.T, *jobFixture){
		"concurrent runs":      testOnceConcurrentRuns,
		"inheritance":          testOnceInheritance,
		"terminal":             testOnceTerminal,
		"failures":             testOnceFailures,
		"signals":              testOnceSignals,
		"nohup":                testOnceNohup,
		"long command":         testOnceLongCommand,
		"background process":   testOnceBackgroundProcess,
		"terminated shell":     testOnceTerminatedShell,
		"abandoned worker":     testOnceAbandonedWorker,
		"killed":               testOnceKilled,
		"killed process group": testOnceKilledGroup,
		"killed supervisor":    testOnceKilledSupervisor,
		"suspended":            testOnceSuspended,
		"resolved crash":       testOnceResolvedCrash,
		"paused":               testOncePaused,
		"crontab":              testOnceCrontab,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, newJobFixture(t, c))
		})
	}
}

func testOnceConcurrentRuns(t *testing.T, f *jobFixture) {
	codes := make(chan int, 3)
	for machine := range 3 {
		p := f.script(fmt.Sprint(gatedScript, " # differs on machine ", machine)).start()
		go func() { codes <- p.exitCode() }()
	}
	require.Equal(t, []int{exitUnavailable, exitUnavailable}, []int{<-codes, <-codes})
	f.script(effectScript, "--json").requireExit(exitUnavailable, `"code":"IN_PROGRESS"`)
	require.Empty(t, f.script(effectScript, "--quiet").requireExit(exitUnavailable, "").stderr.String())
	f.proceed()
	require.Zero(t, <-codes)
	require.Empty(t, f.script(effectScript, "--quiet").requireExit(0, "").stderr.String())
	f.requireDoneOnce()
}

func testOnceInheritance(t *testing.T, f *jobFixture) {
	extra, err := os.Create(filepath.Join(f.dir, "extra"))
	require.NoError(t, err)
	p := f.once("--", "sh", "-c", `cat; printf '[%s]' "$@" "$COLOR" >&2; echo three >&3`,
		"sh", "--help", "--json", "--version", "--", "", "a \xff")
	p.Stdin, p.Env, p.ExtraFiles = strings.NewReader("in\x00put"), append(p.Env, "COLOR=blue"), []*os.File{extra}
	p.requireExit(0, "")
	require.NoError(t, extra.Close())
	require.Equal(t, "in\x00put", p.stdout.String())
	require.Equal(t, "[--help][--json][--version][--][][a \xff][blue]", p.stderr.String())
	require.Equal(t, "three\n", f.read("extra"))
}

func testOnceTerminal(t *testing.T, f *jobFixture) {
	p := f.script(`[ -t 0 ] && read line < /dev/tty; trap 'echo "$line"' INT; trap 'exit 3' TERM; ` +
		`echo $$ > started; i=0; while [ $((i += 1)) -lt 2400 ]; do sleep 0.05; done`)
	keyboard := p.attachTerminal()
	p.start()
	_, err := keyboard.WriteString("typed\n")
	require.NoError(t, err)
	f.pid("started")
	// Suspend kvclient, so that the SIGINT that it forwards cannot merge with the SIGINT from the
	// terminal.
	require.NoError(t, p.Process.Signal(syscall.SIGSTOP))
	_, err = keyboard.WriteString("\x03")
	require.NoError(t, err)
	f.await("Ctrl-C", func() bool { return p.stdout.String() != "" })
	require.NoError(t, p.Process.Signal(syscall.SIGCONT))
	require.NoError(t, p.Process.Signal(syscall.SIGTERM))
	require.Equal(t, "typed\n", p.requireExit(3, "").stdout.String(), "Ctrl-C must arrive once")
}

func testOnceFailures(t *testing.T, f *jobFixture) {
	f.script(effectScript, "--endpoints", unreachableAddress, "--timeout=100ms").requireExit(exitUnavailable, "")
	f.script(effectScript, "--lease=24h").requireExit(exitUsage, "--lease")
	f.once("--", "kvonce-no-such-program").requireExit(127, "next invocation retries")
	f.once("--", "./missing").requireExit(127, "could not start")
	f.once("--", f.dir).requireExit(126, "could not start")
	f.script("kill -KILL $$", rerunnable).requireExit(137, "signal 9")
	f.script("sleep 150 & echo $! > pids; exit 42", rerunnable).requireExit(42, "exited with code 42")
	require.Contains(t, f.admin("inbox", "get", f.name, "key"), "exited with code 42")
	f.script(successorScript).requireExit(0, "")
	f.requireDoneOnce()
}

func testOnceSignals(t *testing.T, f *jobFixture) {
	p := f.running(`for n in 2 3 10 12 15; do trap "echo signal $n." $n; done; ` + gatedScript)
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGTERM} {
		require.NoError(t, p.Process.Signal(sig))
		f.await(sig.String(), func() bool { return strings.Contains(p.stdout.String(), fmt.Sprintf("signal %d.", sig)) })
	}
	f.proceed()
	p.requireExit(0, "")
	f.requireDoneOnce()
}

func testOnceAbandonedWorker(t *testing.T, f *jobFixture) {
	p := f.running(abandoningScript, rerunnable)
	require.NoError(t, p.Process.Signal(syscall.SIGTERM))
	p.requireExit(143, "left processes running")
	f.script(successorScript).requireExit(0, "")
	f.requireDoneOnce()
}

func testOnceNohup(_ *testing.T, f *jobFixture) {
	f.process("nohup", f.script("kill -HUP $$; "+effectScript).Args...).requireExit(0, "")
	f.requireDoneOnce()
}

// The command may run for longer than both --timeout and its initial lease, even while it is
// handling SIGTERM.
func testOnceLongCommand(t *testing.T, f *jobFixture) {
	p := f.running("trap '' TERM; echo $$ > started; sleep 11; "+effectScript, shortLease, "--timeout=10s")
	require.NoError(t, p.Process.Signal(syscall.SIGTERM))
	f.takeOver(effectScript).requireExit(0, "skipped")
	p.requireExit(0, "")
	f.requireDoneOnce()
}

func testOnceBackgroundProcess(_ *testing.T, f *jobFixture) {
	f.script("("+gatedScript+") > /dev/null 2>&1 &").requireExit(0, "")
	f.proceed()
	f.await("the background process", func() bool { return f.read("effects") != "" })
}

func testOnceTerminatedShell(t *testing.T, f *jobFixture) {
	p := f.running(treeScript, rerunnable)
	require.NoError(t, p.Process.Signal(syscall.SIGTERM))
	p.requireExit(143, "signal 15")
	f.script(successorScript).requireExit(0, "")
	f.requireDoneOnce()
}

func testOnceKilled(t *testing.T, f *jobFixture) {
	p := f.running("trap '' TERM; "+treeScript, shortLease, rerunnable)
	require.NoError(t, p.Process.Kill())
	f.takeOver(successorScript, rerunnable).requireExit(0, "")
	p.requireExit(-1, "")
	f.requireDoneOnce()
}

// When kvclient's process group is killed, the supervisor survives. It stops the orphaned processes
// without waiting for the lease to expire.
func testOnceKilledGroup(t *testing.T, f *jobFixture) {
	p := f.running(treeScript, "--lease=1h")
	f.await("the supervisor to leave the group", func() bool {
		group, _ := syscall.Getpgid(f.pid("supervisor"))
		return group != p.Process.Pid
	})
	require.NoError(t, syscall.Kill(-p.Process.Pid, syscall.SIGKILL))
	p.requireExit(-1, "")
	f.await("the descendants to stop", func() bool { return f.process("sh", "-c", successorScript).exitCode() == 0 })
}

func testOnceKilledSupervisor(t *testing.T, f *jobFixture) {
	p := f.running(treeScript, rerunnable)
	require.NoError(t, syscall.Kill(f.pid("supervisor"), syscall.SIGKILL))
	p.requireExit(137, "lost its supervisor")
	f.script(successorScript).requireExit(0, "")
	f.requireDoneOnce()
}

// If the lease is lost, the run does not count as a success, even if the command exits with code 0.
func testOnceSuspended(t *testing.T, f *jobFixture) {
	p := f.running("trap 'exit 0' TERM; "+treeScript, shortLease, rerunnable)
	require.NoError(t, p.Process.Signal(syscall.SIGSTOP))
	f.takeOver(successorScript, rerunnable).requireExit(0, "")
	require.NoError(t, p.Process.Signal(syscall.SIGCONT))
	p.requireExit(exitUnknown, "once: LEASE_OVER")
	f.requireDoneOnce()
}

func testOnceResolvedCrash(t *testing.T, f *jobFixture) {
	p := f.running(effectScript+"; "+treeScript, shortLease)
	require.NoError(t, p.Process.Kill())
	p.requireExit(-1, "")
	f.takeOver(effectScript).requireExit(exitUnknown, "UNCERTAIN")
	f.admin("inbox", "resolve", f.name, "key", "--applied")
	f.requireDoneOnce()
}

func testOncePaused(_ *testing.T, f *jobFixture) {
	f.admin("inbox", "pause", f.name)
	f.script(effectScript).requireExit(exitLimit, "inbox resume")
	f.admin("inbox", "resume", f.name)
	p := f.running(gatedScript)
	f.admin("inbox", "pause", f.name)
	f.proceed()
	p.requireExit(0, "")
	f.admin("inbox", "resume", f.name)
	f.requireDoneOnce()
}

func testOnceCrontab(t *testing.T, f *jobFixture) {
	_, entry, _ := strings.Cut(doctest.Read(t, "docs/messages/scheduled-jobs.md"), "* * * ")
	entry, _, _ = strings.Cut(entry, "\n")
	require.NotRegexp(t, `[^\\]%`, entry, "cron would truncate the command")
	line := strings.NewReplacer(`\%`, "%", "kvclient", f.path, "/opt/jobs/report.sh", "echo sent").Replace(entry)
	require.Equal(t, "sent\n", f.process("sh", "-c", line).requireExit(0, "").stdout.String())
	require.Contains(t, entry, rerunnable, "the later attempts must take over a crashed run")
	require.Regexp(t, `\d{4}-\d\d-\d\d\s+completed`, f.admin("inbox", "list", "nightly-report", "--state", "completed"))
}

func TestOnceCommandRecordsSuccessDespiteFailover(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{})
	f := newJobFixture(t, c)
	p := f.running(gatedScript)
	_, err := clustertest.WaitReady(t, c).Kill(t.Context())
	require.NoError(t, err)
	f.proceed()
	p.requireExit(0, "")
	f.requireDoneOnce()
}

func TestOnceCommandDuringOutage(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Nodes: 1})
	stopped, delayed := newJobFixture(t, c), newJobFixture(t, c)
	delayed.name += "-delayed"
	succeeding := delayed.running(gatedScript, "--timeout=10s", "--lease=5m")
	unfinished := stopped.running(treeScript, "--timeout=10s", shortLease, rerunnable)
	_, err := c.Nodes()[0].Stop(t.Context())
	require.NoError(t, err)

	delayed.proceed()
	delayed.await("a warning", func() bool { return strings.Contains(succeeding.stderr.String(), "has not confirmed") })
	require.NoError(t, succeeding.Process.Signal(syscall.SIGTERM))
	unfinished.requireExit(exitUnknown, "lease could not be renewed")

	require.NoError(t, c.Nodes()[0].Start(t.Context()))
	succeeding.requireExit(0, "")
	delayed.requireDoneOnce()
	stopped.takeOver(successorScript).requireExit(0, "")
	stopped.requireDoneOnce()
}

func TestOnceCommandWithAuthentication(t *testing.T) {
	slow.Test(t)
	c := clustertest.Start(t, localcluster.Config{Nodes: 1})
	root, f := newJobFixture(t, c), newJobFixture(t, c)
	root.env = append(root.env, "KVCLIENT_TOKEN="+root.admin("auth", "enable"))
	f.script(effectScript).requireExit(exitNotAllowed, "no token was given")
	root.admin("role", "set", "jobs", "--write-messages", f.name)
	root.admin("user", "set", "cron", "jobs")
	f.env = append(f.env, "KVCLIENT_TOKEN="+root.admin("token", "create", "cron"))

	p := f.running(gatedScript, shortLease, rerunnable)
	root.admin("role", "set", "jobs", "--write-messages", "another-job")
	f.proceed()
	p.requireExit(exitUnknown, "JOB_NOT_RECORDED")
	require.Contains(t, p.stderr.String(), "kvclient once "+f.name+" key -- true")
	f.script(effectScript).requireExit(exitNotAllowed, "needs the write permission")

	root.admin("role", "set", "jobs", "--write-messages", f.name)
	f.takeOver("true").requireExit(0, "")
	f.requireDoneOnce()
	require.Equal(t, tenYears, root.retentionOf(f.name))

	f.onceWithKey("killed", "kill -KILL $$").requireExit(137, "needs the operate permission")
	require.Equal(t, exitNotAllowed, f.run("", "inbox", "resolve", f.name, "killed", "--applied").code)
}
