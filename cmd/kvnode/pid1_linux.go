package main

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
)

// superviseIfPID1 does nothing unless this process is PID 1, as in a container. In that case it
// reruns the program as a child process and exits with the child's status. The kernel does not let
// PID 1 abort itself, so after a crash the Go runtime would exit with code 2. Supervisors take that
// code to mean that the flags are invalid and that a restart is useless.
func superviseIfPID1() {
	if os.Getpid() != 1 {
		return
	}
	self, err := os.Executable()
	if err != nil { // /proc is not mounted
		self = os.Args[0]
	}
	child := exec.Command(self, os.Args[1:]...)
	child.Stdin, child.Stdout, child.Stderr = os.Stdin, os.Stdout, os.Stderr
	// Start a new session, so that the child does not receive Ctrl-C twice.
	child.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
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
