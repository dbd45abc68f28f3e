package main

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
)

// superviseIfPID1 reruns the program as a child and exits with its status, if this is the first
// process of a container. The kernel does not let PID 1 abort itself, so the Go runtime would end a
// crash with exit code 2, which tells supervisors that the flags are wrong and a restart is
// useless.
func superviseIfPID1() {
	if os.Getpid() != 1 {
		return
	}
	self, err := os.Executable()
	if err != nil { // no /proc
		self = os.Args[0]
	}
	child := exec.Command(self, os.Args[1:]...)
	child.Stdin, child.Stdout, child.Stderr = os.Stdin, os.Stdout, os.Stderr
	child.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // or Ctrl-C would reach it twice
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGABRT)
	if err := child.Start(); err != nil {
		signal.Stop(signals)
		_, _ = fmt.Fprintf(os.Stderr, "kvnode: cannot start a child process, so a crash will exit with code 2: %v\n", err)
		return
	}
	go func() {
		for s := range signals {
			_ = child.Process.Signal(s) // fails only once the child has exited
		}
	}()
	_ = child.Wait() // ProcessState is checked below
	if status := child.ProcessState.Sys().(syscall.WaitStatus); status.Signaled() {
		os.Exit(128 + int(status.Signal()))
	}
	os.Exit(child.ProcessState.ExitCode())
}
