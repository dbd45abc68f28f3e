// Package brokerserver runs NATS, RabbitMQ, the AWS emulator moto and SeaweedFS on loopback for tests.
package brokerserver

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// Variable is the name of an environment variable. Its value is the directory that contains the
// conda prefix "rabbitmq" and the Python virtual environment "moto". If the variable is not set,
// tests that need a server are skipped. If it is set, a missing server fails the test.
const Variable = "KVONCE_TEST_BROKERS"

const startTimeout = 8 * time.Minute

// installation holds the directory that contains a server's programs, and a temporary home
// directory for the server's processes.
type installation struct {
	prefix string
	home   string
	env    []string
}

func find(t testing.TB, name string) *installation {
	t.Helper()
	slow.Test(t)
	root := os.Getenv(Variable)
	if root == "" {
		t.Skipf("needs %s: set %s", name, Variable)
	}
	prefix, home := filepath.Join(root, name), t.TempDir()
	// The servers inherit no settings or credentials from the environment.
	env := []string{"HOME=" + home, "LANG=C.UTF-8", "PATH=" + filepath.Join(prefix, "bin") + ":/usr/bin:/bin"}
	return &installation{prefix: prefix, home: home, env: env}
}

// file creates a file in the home directory, and returns its path.
func (i *installation) file(t testing.TB, name, content string) string {
	path := filepath.Join(i.home, name)
	require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

func (i *installation) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(i.prefix, program), args...)
	cmd.Dir, cmd.Env = i.home, i.env
	killWithParent(cmd)
	return cmd
}

// serve starts a program and waits until it listens on addr. The program runs until the test ends
// or the returned stop function is called.
func (i *installation) serve(t testing.TB, addr, program string, args ...string) (stop func(os.Signal)) {
	t.Helper()
	p := i.launch(t, program, args...)
	p.await(t, addr)
	return p.stop
}

// process is a server's program, which is killed when the test ends.
type process struct {
	cmd    *exec.Cmd
	log    string // the file with its output
	exited chan struct{}
}

func (i *installation) launch(t testing.TB, program string, args ...string) *process {
	t.Helper()
	log, err := os.CreateTemp(i.home, "output")
	require.NoError(t, err)
	defer log.Close()
	p := &process{cmd: i.command(program, args...), log: log.Name(), exited: make(chan struct{})}
	p.cmd.Stdout, p.cmd.Stderr = log, log
	require.NoError(t, p.cmd.Start())
	go func() {
		_ = p.cmd.Wait() // An error is expected, because the server is stopped by a signal.
		close(p.exited)
	}()
	t.Cleanup(func() { p.stop(os.Kill) })
	return p
}

func (p *process) stop(signal os.Signal) {
	_ = p.cmd.Process.Signal(signal) // The process may have exited already.
	<-p.exited
}

func (p *process) await(t testing.TB, addr string) {
	t.Helper()
	if !awaitListener(addr, p.exited) {
		output, _ := os.ReadFile(p.log)
		t.Fatalf("%s did not listen on %s:\n%s", p.cmd.Path, addr, output)
	}
}

// Freeze suspends a process. Its connections stay open and its ports accept new ones, but nothing
// responds.
func Freeze(t testing.TB, p *os.Process) (thaw func()) {
	signal := func(name string) { // Package syscall lacks these signals on Windows.
		require.NoError(t, exec.Command("sh", "-c", fmt.Sprintf("kill -%s %d", name, p.Pid)).Run())
	}
	signal("STOP")
	return func() { signal("CONT") }
}

func awaitListener(addr string, exited <-chan struct{}) bool {
	for deadline := time.Now().Add(startTimeout); time.Now().Before(deadline); {
		if conn, err := net.Dial("tcp", addr); err == nil {
			return conn.Close() == nil
		}
		select {
		case <-exited:
			return false
		case <-time.After(50 * time.Millisecond):
		}
	}
	return false
}
