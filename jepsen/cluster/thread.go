//go:build linux

package cluster

import (
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"sync"

	"golang.org/x/sys/unix"
)

// thread is an OS thread in a network namespace. The processes that it starts and the sockets that
// it creates belong to that namespace. Its child processes can use Pdeathsig to receive a signal
// when the thread exits.
type thread struct {
	work    chan func()
	once    sync.Once
	stopped chan struct{}
}

// startThread starts a thread in the named namespace, or in this process's namespace if the name is
// empty. The caller must stop the thread.
func startThread(namespace string) (*thread, error) {
	t := &thread{work: make(chan func()), stopped: make(chan struct{})}
	ready := make(chan error)
	go t.run(namespace, ready)
	return t, <-ready
}

// run executes the functions that are sent to t.work. It never unlocks its OS thread, so the thread
// exits when this method returns.
func (t *thread) run(namespace string, ready chan<- error) {
	runtime.LockOSThread()
	if unix.Gettid() == os.Getpid() {
		// This goroutine is on the main thread, which cannot exit and which represents the process
		// in /proc. Keep the main thread occupied and use another thread.
		done := make(chan struct{})
		go func() { defer close(done); t.run(namespace, ready) }()
		<-done
		runtime.UnlockOSThread()
		return
	}
	err := enter(namespace)
	ready <- err
	if err != nil {
		return
	}
	for {
		select {
		case f := <-t.work:
			f()
		case <-t.stopped:
			return
		}
	}
}

// enter moves the calling thread into a namespace.
func enter(namespace string) error {
	if namespace == "" {
		return nil
	}
	f, err := os.Open("/run/netns/" + namespace)
	if err != nil {
		return err
	}
	err = unix.Setns(int(f.Fd()), unix.CLONE_NEWNET)
	if err != nil {
		err = fmt.Errorf("entering %s: %w", namespace, err)
	}
	return errors.Join(err, f.Close())
}

// do runs f on the thread.
func (t *thread) do(f func() error) error {
	done := make(chan error, 1)
	select {
	case t.work <- func() { done <- f() }:
		return <-done
	case <-t.stopped:
		return net.ErrClosed
	}
}

// stop makes the thread exit after its current function returns.
func (t *thread) stop() { t.once.Do(func() { close(t.stopped) }) }
