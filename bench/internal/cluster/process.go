package cluster

import (
	"errors"
	"os"
	"os/exec"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

// logTailBytes is how much of a log an error message shows.
const logTailBytes = 2000

// Process is a server or a driver that a benchmark has started.
type Process struct {
	Log string // the path of a server's log

	process *os.Process
	exited  chan struct{}
	down    atomic.Bool
}

// StartServer starts a program that appends its output to a log. The program gets only the given
// environment, so that none of the user's variables overrides a default setting.
func StartServer(binary string, args, env []string, log string) (*Process, error) {
	output, err := os.OpenFile(log, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	defer output.Close()
	cmd := exec.Command(binary, args...)
	cmd.Stdout, cmd.Stderr = output, output
	cmd.Env = append([]string{}, env...) // A nil list would inherit the environment.
	p, err := StartProcess(cmd)
	if err != nil {
		return nil, err
	}
	p.Log = log
	return p, nil
}

// StartProcess starts a command. The caller must stop or kill it.
func StartProcess(cmd *exec.Cmd) (*Process, error) {
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &Process{process: cmd.Process, exited: make(chan struct{})}
	go func() {
		_ = cmd.Wait() // The error only reports the exit status.
		close(p.exited)
	}()
	return p, nil
}

// PID returns the process's ID.
func (p *Process) PID() int { return p.process.Pid }

// Signal sends a signal. It succeeds if the process has already exited.
func (p *Process) Signal(signal syscall.Signal) error {
	err := p.process.Signal(signal)
	if errors.Is(err, os.ErrProcessDone) {
		return nil
	}
	return err
}

// Stop sends a signal, and waits for the process to exit. It kills a process that does not.
func (p *Process) Stop(signal syscall.Signal) error {
	p.down.Store(true)
	if err := p.Signal(signal); err != nil {
		return err
	}
	select {
	case <-p.exited:
		return nil
	case <-time.After(harness.StallTimeout):
		return p.Kill()
	}
}

// Kill stops the process with SIGKILL.
func (p *Process) Kill() error { return p.Stop(syscall.SIGKILL) }

// Freeze suspends the process until it is killed.
func (p *Process) Freeze() error {
	p.down.Store(true)
	return p.Signal(syscall.SIGSTOP)
}

// Down reports whether the benchmark has stopped or frozen the process.
func (p *Process) Down() bool { return p.down.Load() }

func (p *Process) crashed() bool {
	select {
	case <-p.exited:
		return !p.Down()
	default:
		return false
	}
}

// LogTail returns the end of a server's log, for an error message.
func (p *Process) LogTail() string {
	log, err := os.ReadFile(p.Log)
	if err != nil {
		return err.Error()
	}
	return string(log[max(0, len(log)-logTailBytes):])
}
