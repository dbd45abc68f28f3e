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

// folder holds all that the tests of this process write, so that one removal is enough however they end.
var folder string

const folderPrefix = "kvonce-test-"

// Main runs the tests of a package that calls Build or TempDir: TestMain does os.Exit(clustertest.Main(m)). When a signal
// ends the tests, such as that of Ctrl-C, it calls last and leaves nothing behind.
func Main(m *testing.M, last ...func() error) int {
	if err := makeFolder(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	end := OnSignal(append(last, removeFolder)...)
	code := m.Run()
	end()
	if err := removeFolder(); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	return code
}

// OnSignal has SIGINT and SIGTERM call the functions, one after the other, before they end this process as they would have
// without. Who is about to end the process calls end first: it returns only if no signal was before.
func OnSignal(last ...func() error) (end func()) {
	signals := make(chan os.Signal, 1)
	for _, s := range []os.Signal{syscall.SIGINT, syscall.SIGTERM} {
		if !signal.Ignored(s) { // as a shell does for what runs in the background
			signal.Notify(signals, s)
		}
	}
	var ending sync.Mutex
	go func() {
		s := <-signals
		ending.Lock() // for good
		for _, f := range last {
			if err := f(); err != nil {
				fmt.Fprintln(os.Stderr, err)
			}
		}
		signal.Reset()
		raise(s)
	}()
	return ending.Lock
}

// raise terminates this process with a signal, or with exit code 1 on Windows, which cannot send one.
func raise(s os.Signal) {
	if self, err := os.FindProcess(os.Getpid()); err != nil || self.Signal(s) != nil {
		os.Exit(1)
	}
}

// exited reports whether a process is known to have exited.
func exited(pid int) bool {
	p, err := os.FindProcess(pid)
	if err != nil { // only on Windows
		return !errors.Is(err, os.ErrPermission)
	}
	defer func() { _ = p.Release() }()
	return errors.Is(p.Signal(syscall.Signal(0)), os.ErrProcessDone)
}

// makeFolder also removes the folders of processes that could not.
func makeFolder() error {
	old, err := filepath.Glob(filepath.Join(os.TempDir(), folderPrefix+"*"))
	if err != nil {
		return err
	}
	for _, dir := range old {
		pid, err := strconv.Atoi(strings.TrimPrefix(filepath.Base(dir), folderPrefix))
		if err == nil && (pid == os.Getpid() || exited(pid)) {
			_ = os.RemoveAll(dir) // it may be somebody else's
		}
	}
	folder = filepath.Join(os.TempDir(), folderPrefix+strconv.Itoa(os.Getpid()))
	return os.Mkdir(folder, 0o700)
}

func removeFolder() error { return os.RemoveAll(folder) }

// root returns the folder of this process.
func root(t testing.TB) string {
	t.Helper()
	require.NotEmpty(t, folder, "TestMain must call clustertest.Main")
	return folder
}

// TempDir is like that of t, for what is too large to be left behind when a signal ends the tests.
func TempDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp(root(t), "data")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	return dir
}
