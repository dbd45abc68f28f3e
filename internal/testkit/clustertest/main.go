package clustertest

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// tempRoot is the directory for all files that this process's tests write, so that cleanup is a
// single removal no matter how the tests exit.
var tempRoot string

const tempRootPrefix = "kvonce-test-"

// Main runs the tests of a package that uses Build or TempDir. Call it from TestMain as
// os.Exit(clustertest.Main(m)). If a signal such as Ctrl-C interrupts the tests, Main calls the
// given functions and removes all temporary files.
func Main(m *testing.M, last ...func() error) int {
	if err := createTempRoot(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	end := OnSignal(append(last, removeTempRoot)...)
	code := m.Run()
	end()
	if err := removeTempRoot(); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	return code
}

// OnSignal installs a handler for SIGINT and SIGTERM that calls the given functions in order, and
// then lets the signal terminate the process. Call the returned function before exiting normally.
// If a signal is already being handled, the returned function blocks forever so that the handler
// can finish.
func OnSignal(last ...func() error) (end func()) {
	signals := make(chan os.Signal, 1)
	for _, s := range []os.Signal{syscall.SIGINT, syscall.SIGTERM} {
		if !signal.Ignored(s) { // shells make background jobs ignore SIGINT
			signal.Notify(signals, s)
		}
	}
	var exiting sync.Mutex
	go func() {
		s := <-signals
		exiting.Lock() // never unlocked
		for _, f := range last {
			if err := f(); err != nil {
				fmt.Fprintln(os.Stderr, err)
			}
		}
		signal.Reset()
		raise(s)
	}()
	return exiting.Lock
}

// raise terminates this process with signal s. Windows cannot send signals, so there the process
// exits with code 1.
func raise(s os.Signal) {
	if self, err := os.FindProcess(os.Getpid()); err != nil || self.Signal(s) != nil {
		os.Exit(1)
	}
}

// exited reports whether a process is known to have exited.
func exited(pid int) bool {
	p, err := os.FindProcess(pid)
	if err != nil { // FindProcess fails only on Windows
		return !errors.Is(err, os.ErrPermission)
	}
	defer func() { _ = p.Release() }()
	return errors.Is(p.Signal(syscall.Signal(0)), os.ErrProcessDone)
}

// createTempRoot creates tempRoot. It also removes the directories left behind by test processes
// that have exited.
func createTempRoot() error {
	old, err := filepath.Glob(filepath.Join(os.TempDir(), tempRootPrefix+"*"))
	if err != nil {
		return err
	}
	for _, dir := range old {
		pid, err := strconv.Atoi(strings.TrimPrefix(filepath.Base(dir), tempRootPrefix))
		if err == nil && (pid == os.Getpid() || exited(pid)) {
			_ = os.RemoveAll(dir) // removal can fail if another user owns the directory
		}
	}
	tempRoot = filepath.Join(os.TempDir(), tempRootPrefix+strconv.Itoa(os.Getpid()))
	return os.Mkdir(tempRoot, 0o700)
}

func removeTempRoot() error { return os.RemoveAll(tempRoot) }

// root returns this process's temporary directory.
func root(t testing.TB) string {
	t.Helper()
	require.NotEmpty(t, tempRoot, "TestMain must call clustertest.Main")
	return tempRoot
}

// TempDir is like t.TempDir, but the directory is also removed if a signal interrupts the tests.
// Use it for large data.
func TempDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp(root(t), "data")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	return dir
}
