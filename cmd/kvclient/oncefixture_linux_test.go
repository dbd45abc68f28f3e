package main

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

const jobTestTimeout = 2 * time.Minute

// Shell scripts for test jobs. Each one exits eventually even if its test fails.
const (
	effectScript = "echo ran >> effects"
	// gatedScript waits for the test to create the file "proceed", and then performs its side
	// effect.
	gatedScript = `echo $$ > started; for i in $(seq 2400); do [ -e proceed ] && break; sleep 0.05; done; ` + effectScript
	// treeScript starts a child process, and also leaves an orphaned process in another session.
	treeScript = `echo $PPID > supervisor; echo $$ >> pids; (setsid sleep 150 & echo $! >> pids)
sh -c 'echo $$ >> pids; echo $$ > started; exec sleep 150'; ` + effectScript
	// abandoningScript reports a success on SIGTERM, and leaves its worker running.
	abandoningScript = `trap 'exit 0' TERM; sleep 150 >/dev/null 2>&1 & echo $! > pids; echo $$ > started; wait`
	// successorScript fails if a process of an earlier attempt still exists.
	successorScript = `for p in $(cat pids); do kill -0 $p 2>/dev/null && exit 99; done; ` + effectScript
)

// jobFixture runs the "kvclient once" command for one job and key, in a temporary directory.
type jobFixture struct {
	*binary
	name, dir string
}

func newJobFixture(t *testing.T, c *localcluster.Cluster) *jobFixture {
	f := &jobFixture{binary: newBinary(t, c), name: t.Name(), dir: t.TempDir()}
	f.env = []string{"KVCLIENT_TIMEOUT=1m"}
	return f
}

// jobProcess is a process that runs in its own session without a terminal, like a cron job.
type jobProcess struct {
	*exec.Cmd
	t              *testing.T
	stdout, stderr lockedbuffer.Buffer
}

func (f *jobFixture) process(path string, args ...string) *jobProcess {
	ctx, cancel := context.WithTimeout(f.t.Context(), jobTestTimeout)
	f.t.Cleanup(cancel)
	p := &jobProcess{Cmd: exec.CommandContext(ctx, path, args...), t: f.t}
	p.Env = slices.Concat(os.Environ(), []string{"KVCLIENT_ENDPOINTS=" + f.endpoints}, f.env)
	p.Dir, p.Stdout, p.Stderr, p.WaitDelay = f.dir, &p.stdout, &p.stderr, 10*time.Second
	p.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return p
}

func (f *jobFixture) once(args ...string) *jobProcess {
	return f.process(f.path, append([]string{"once", f.name, "key"}, args...)...)
}

func (f *jobFixture) script(script string, flags ...string) *jobProcess {
	return f.once(append(flags, "--", "sh", "-c", script)...)
}

func (f *jobFixture) onceWithKey(key, script string, flags ...string) *jobProcess {
	return f.process(f.path, slices.Concat([]string{"once", f.name, key}, flags, []string{"--", "sh", "-c", script})...)
}

// running starts a script and waits until it has written the file "started".
func (f *jobFixture) running(script string, flags ...string) *jobProcess {
	p := f.script(script, flags...).start()
	f.pid("started")
	return p
}

func (p *jobProcess) start() *jobProcess {
	require.NoError(p.t, p.Start())
	return p
}

// exitCode starts the process if necessary, waits for it to exit, and returns its exit code.
func (p *jobProcess) exitCode() int {
	if p.Process == nil {
		p.start()
	}
	_ = p.Wait()
	return p.ProcessState.ExitCode()
}

func (p *jobProcess) requireExit(code int, stderr string) *jobProcess {
	p.t.Helper()
	require.Equal(p.t, code, p.exitCode(), p.stderr.String())
	require.Contains(p.t, p.stderr.String(), stderr)
	return p
}

func (f *jobFixture) await(what string, condition func() bool) {
	f.t.Helper()
	for deadline := time.Now().Add(jobTestTimeout); !condition(); time.Sleep(50 * time.Millisecond) {
		require.True(f.t, time.Now().Before(deadline), "timed out waiting for %s", what)
	}
}

// takeOver reruns "kvclient once" until the previous attempt's lease has expired.
func (f *jobFixture) takeOver(script string, flags ...string) (p *jobProcess) {
	f.await("the lease to expire", func() bool {
		p = f.script(script, flags...)
		return p.exitCode() != exitUnavailable
	})
	return p
}

func (f *jobFixture) read(name string) string {
	content, _ := os.ReadFile(filepath.Join(f.dir, name))
	return string(content)
}

// pid waits until the named file contains a process ID, and returns that ID.
func (f *jobFixture) pid(name string) (pid int) {
	f.await("the file "+name, func() bool {
		pid, _ = strconv.Atoi(strings.TrimSpace(f.read(name)))
		return pid > 0
	})
	return pid
}

func (f *jobFixture) proceed() {
	require.NoError(f.t, os.WriteFile(filepath.Join(f.dir, "proceed"), nil, 0o600))
}

// requireDoneOnce checks that the run is recorded and that its side effect happened exactly once.
func (f *jobFixture) requireDoneOnce() {
	f.t.Helper()
	f.script(effectScript).requireExit(0, "skipped")
	require.Equal(f.t, "ran\n", f.read("effects"))
}

// admin runs a kvclient command other than the job itself, and requires it to succeed.
func (f *jobFixture) admin(args ...string) string {
	f.t.Helper()
	return strings.TrimSpace(f.process(f.path, args...).requireExit(0, "").stdout.String())
}

// attachTerminal gives the process a controlling terminal as its standard input.
func (p *jobProcess) attachTerminal() (keyboard *os.File) {
	keyboard, p.Stdin = openTerminal(p.t)
	p.SysProcAttr.Setctty = true
	return keyboard
}
