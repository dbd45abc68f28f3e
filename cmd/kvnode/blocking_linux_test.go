package main

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/localadmin"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// lone is a single-node cluster that a test prepares and then starts.
type lone struct {
	*program
	base int
	dir  string
}

func newLone(t *testing.T) *lone {
	l := &lone{program: &program{t: t, done: make(chan struct{})}, base: freeport.Block(t), dir: t.TempDir()}
	l.cmd = exec.Command(clustertest.Build(t), withFastElection(memberArgs(l.dir, l.base, 0, 1))...)
	l.cmd.Stdout, l.cmd.Stderr, l.cmd.Env = &l.out, &l.out, os.Environ()
	return l
}

func (l *lone) add(flags ...string) { l.cmd.Args = append(l.cmd.Args, flags...) }

// run starts the node, unless the test has done so. The node is killed when the test ends.
func (l *lone) run() {
	if l.cmd.Process == nil {
		require.NoError(l.t, l.cmd.Start())
	}
	go func() {
		_ = l.cmd.Wait() // tests check ProcessState instead
		close(l.done)
	}()
	l.t.Cleanup(func() {
		_ = l.cmd.Process.Kill()
		<-l.done
	})
}

// serve starts the node and waits until it accepts a write.
func (l *lone) serve() {
	l.run()
	awaitWrite(l.t, l.base, 0)
}

func (l *lone) requireCleanStop() {
	l.signal(syscall.SIGTERM)
	l.requireExit(0)
}

func (l *lone) awaitWarning(name string, shown bool) {
	awaitPage(l.t, l.base, 0, "/v1/status", `"`+name+`"`, shown)
}

// fullPipe returns the write end of a pipe that is full, and whose reader never reads.
func fullPipe(t *testing.T) *os.File {
	r, w, err := os.Pipe()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, errors.Join(r.Close(), w.Close())) })
	raw, err := w.SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Control(func(fd uintptr) {
		for err == nil {
			_, err = syscall.Write(int(fd), make([]byte, 4096))
		}
	}))
	require.ErrorIs(t, err, syscall.EAGAIN)
	return w
}

// startOnHungMount starts the node in a mount namespace of its own, in which dir is a FUSE mount
// whose server never responds. The mount disappears with the namespace. Closing the returned file
// makes every operation on the mount fail instead of hang.
func (l *lone) startOnHungMount(dir string) *os.File {
	device, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if err != nil || os.Geteuid() != 0 {
		l.t.Skipf("a hung mount needs root and /dev/fuse (%v)", err)
	}
	l.t.Cleanup(func() { _ = device.Close() })
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so that no other goroutine runs in the namespace
		err := syscall.Unshare(syscall.CLONE_NEWNS)
		if err == nil {
			err = syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, "")
		}
		if err == nil {
			err = syscall.Mount("hung", dir, "fuse", 0, fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0", device.Fd()))
		}
		if err == nil {
			err = l.cmd.Start()
		}
		started <- err
	}()
	if err = <-started; errors.Is(err, syscall.EPERM) {
		l.t.Skipf("a hung mount needs the permission to mount: %v", err)
	}
	require.NoError(l.t, err)
	return device
}

// hungDependencies holds one test for each thing outside the data directory that a node uses.
var hungDependencies = map[string]func(t *testing.T, l *lone){
	"standard error": func(t *testing.T, l *lone) {
		l.cmd.Stderr = fullPipe(t)
		l.serve()
		l.requireCleanStop()
	},
	"standard error of libraries": func(t *testing.T, l *lone) {
		l.cmd.Stderr = fullPipe(t)
		l.cmd.Env = append(l.cmd.Env, "GRPC_GO_LOG_SEVERITY_LEVEL=info", "OTEL_EXPORTER_OTLP_TIMEOUT=soon")
		l.add("--log-level=error", "--otlp-endpoint=http://"+freeport.Address(l.base+2))
		l.serve()
		l.requireCleanStop()
	},
	"standard error with an invalid flag": func(t *testing.T, l *lone) {
		l.cmd.Stderr = fullPipe(t)
		l.add("--batch-bytes=1")
		l.run()
		l.requireExit(2)
	},
	"closed standard error": func(t *testing.T, l *lone) {
		r, w, err := os.Pipe()
		require.NoError(t, err)
		require.NoError(t, r.Close())
		l.cmd.Stderr = w
		l.serve()
		require.NoError(t, w.Close())
		l.awaitWarning("log_output", true)
		awaitPage(t, l.base, 0, "/metrics", "\nkvonce_log_lines_dropped_total 0\n", false)
		l.requireCleanStop()

		restarted := start(t, l.cmd.Args[1:]...)
		awaitWrite(t, l.base, 0)
		l.awaitWarning("log_output", false)
		restarted.awaitOutput("msg=starting")
	},
	"standard output of kvnode local": func(t *testing.T, l *lone) {
		l.cmd.Stdout = fullPipe(t)
		l.cmd.Args = []string{l.cmd.Path, "local", "--nodes=1", fmt.Sprint("--base-port=", l.base), "--data-dir=" + l.dir}
		l.serve()
		l.requireCleanStop()
	},
	"audit log on standard output": func(t *testing.T, l *lone) {
		l.cmd.Stdout = fullPipe(t)
		l.add("--audit-log=-", "--audit-writes")
		l.serve()
		l.requireCleanStop()
		require.Contains(t, l.out.String(), "audit events lost")
	},
	"audit log in a FIFO": func(t *testing.T, l *lone) {
		fifo := filepath.Join(l.dir, "audit")
		require.NoError(t, syscall.Mkfifo(fifo, 0o600))
		l.add("--audit-log="+fifo, "--audit-writes")
		l.serve()
		l.awaitWarning("audit_log", true)
		reader, err := os.OpenFile(fifo, os.O_RDWR, 0) // As a writer too, it never reads EOF.
		require.NoError(t, err)
		defer func() { require.NoError(t, reader.Close()) }()
		require.NoError(t, reader.SetReadDeadline(time.Now().Add(clustertest.ReadyTimeout)))
		event := make([]byte, 4096)
		_, err = reader.Read(event)
		require.NoError(t, err)
		require.Contains(t, string(event), `"action":"write"`, "buffered events are written late, not lost")
		l.awaitWarning("audit_log", false)
		l.requireCleanStop()
	},
	"backup directory": func(t *testing.T, l *lone) {
		mount := t.TempDir()
		l.add("--backup-dir="+mount, "--backup-every=1s")
		l.startOnHungMount(mount)
		l.serve()
		l.awaitWarning("backup_dir", true)
		l.requireCleanStop()
	},
	"backup directory that is unmounted by force": func(t *testing.T, l *lone) {
		mount, link := t.TempDir(), filepath.Join(l.dir, "backups")
		require.NoError(t, os.Symlink(mount, link))
		l.add("--backup-dir="+link, "--backup-every=1s")
		device := l.startOnHungMount(mount)
		l.serve()
		l.awaitWarning("backup_dir", true)
		require.NoError(t, errors.Join(os.Remove(link), os.Mkdir(link, 0o700), device.Close()))
		l.awaitOutput("backup created")
		l.awaitWarning("backup_dir", false)
	},
	"trace collector": func(t *testing.T, l *lone) {
		collector, err := net.Listen("tcp", "127.0.0.1:0") // never accepts
		require.NoError(t, err)
		defer func() { require.NoError(t, collector.Close()) }()
		l.add("--otlp-endpoint=http://" + collector.Addr().String())
		l.serve()
		r, err := http.NewRequest(http.MethodPut, "http://"+freeport.Address(l.base+201)+"/v1/kv/k", nil)
		require.NoError(t, err)
		r.Header.Set("traceparent", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01")
		response, err := http.DefaultClient.Do(r)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Equal(t, http.StatusNoContent, response.StatusCode)
		l.requireCleanStop()
		require.Contains(t, l.out.String(), "cannot export trace spans")
	},
	"silent client of the admin socket": func(t *testing.T, l *lone) {
		l.serve()
		dir, err := os.Open(filepath.Join(l.dir, "n1")) // The full path may be too long for a socket.
		require.NoError(t, err)
		defer func() { require.NoError(t, dir.Close()) }()
		connectSilently(t, "unix", fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), localadmin.Socket))
		awaitWrite(t, l.base, 0)
		l.requireCleanStop()
	},
	"silent clients of the ports": func(t *testing.T, l *lone) {
		l.serve()
		for _, offset := range []int{1, 101, 201} {
			connectSilently(t, "tcp", freeport.Address(l.base+offset))
		}
		awaitWrite(t, l.base, 0)
		l.requireCleanStop()
	},
}

func connectSilently(t *testing.T, network, address string) {
	conn, err := net.Dial(network, address)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, conn.Close()) })
}

// Whichever dependency hangs, a node starts, serves and exits with the usual code.
func TestHungDependencyDoesNotBlockTheNode(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	var wg sync.WaitGroup // The cases mostly wait, and t.Parallel would run only one per CPU.
	for name, test := range hungDependencies {
		wg.Go(func() { t.Run(name, func(t *testing.T) { test(t, newLone(t)) }) })
	}
	wg.Wait()
}
