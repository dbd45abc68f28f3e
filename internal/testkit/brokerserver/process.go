// Package brokerserver runs NATS, RabbitMQ, the AWS emulator moto and SeaweedFS on loopback for tests.
package brokerserver

import (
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
	log, err := os.CreateTemp(i.home, "output")
	require.NoError(t, err)
	defer log.Close()
	cmd := i.command(program, args...)
	cmd.Stdout, cmd.Stderr = log, log
	require.NoError(t, cmd.Start())
	exited := make(chan struct{})
	go func() {
		_ = cmd.Wait() // An error is expected, because the server is stopped by a signal.
		close(exited)
	}()
	stop = func(signal os.Signal) {
		_ = cmd.Process.Signal(signal) // The process may have exited already.
		<-exited
	}
	t.Cleanup(func() { stop(os.Kill) })
	if !awaitListener(addr, exited) {
		output, _ := os.ReadFile(log.Name())
		t.Fatalf("%s did not listen on %s:\n%s", program, addr, output)
	}
	return stop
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
