//go:build linux || darwin

package supervise

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	// pollInterval is how often the deadline is checked. The supervisor polls because a timer would
	// pause while the machine sleeps.
	pollInterval = 25 * time.Millisecond
	// killTimeout is how long to wait for processes to exit after SIGKILL.
	killTimeout = 10 * time.Second
)

// supervisor is the state of the supervisor process.
type supervisor struct {
	Config
	link link
	tree tree
	// pid is the command's process ID, or 0 after it has exited.
	pid    int
	result Result
	// stopping is set once SIGTERM has been sent.
	stopping bool
}

// Main runs the supervisor process. args are the arguments after [Argument].
func Main(args []string) error {
	fd, err := strconv.Atoi(strings.Join(args, " "))
	if err != nil {
		return errors.New(Argument + " is for internal use")
	}
	runtime.LockOSThread() // the parent-death signal is tied to the thread that starts the command
	catchSignals()         // Catch and discard signals, because only the caller forwards them to the command.
	s := &supervisor{link: newLink(fd)}
	if err := cmp.Or(adoptOrphans(), s.link.Encode(true)); err != nil {
		return err
	}
	if s.link.Decode(&s.Config) != nil {
		return nil // the caller was interrupted
	}
	if s.start() {
		s.watch()
	}
	if s.result.Failure != "" {
		s.report()
	}
	return nil
}

// report sends the result to the caller. It ignores errors, because an error means that the caller
// has died.
func (s *supervisor) report() { _ = s.link.Encode(s.result) }

func (s *supervisor) expiring() bool { return Now().Add(s.Grace) >= s.Deadline }

// start starts the command and reports whether it succeeded.
func (s *supervisor) start() bool {
	if s.expiring() {
		s.result = NotStarted(ExitCannotStart, errors.New("its lease was about to expire"))
		return false
	}
	cmd := exec.Command(s.Args[0], s.Args[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = os.Stdin, os.Stdout, os.Stderr, commandAttributes()
	cmd.Env = append(os.Environ(), s.Env...)
	if err := cmd.Start(); err != nil {
		s.result = NotStarted(ExitCannotStart, err)
		if errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
			s.result.Code = ExitNotFound
		}
		return false
	}
	s.pid = cmd.Process.Pid
	// Leave the caller's process group, which may be suspended or killed as a whole. Setsid fails
	// only for a process group leader, and the supervisor is never a group leader.
	_, _ = syscall.Setsid()
	return true
}

// watch handles requests and enforces the deadline until no supervised processes remain.
func (s *supervisor) watch() {
	requests := make(chan request)
	go s.receive(requests)
	exits := make(chan os.Signal, 1)
	signal.Notify(exits, syscall.SIGCHLD)
	ticks := time.Tick(pollInterval)
	for s.reap() || len(s.tree.scan()) > 0 {
		if !s.enforceDeadline() {
			return
		}
		select {
		case r, connected := <-requests:
			switch {
			case !connected:
				requests = nil
				s.stop()
			case r.Detach && !s.stopping:
				return
			case r.TerminatedBy != 0:
				s.stopRemaining(r.TerminatedBy)
			case r.Signal != 0:
				s.forward(r)
			case r.Deadline != 0 && (!s.stopping || r.Deadline < s.Deadline):
				s.Deadline = r.Deadline
			}
		case <-exits:
		case <-ticks:
		}
	}
}

func (s *supervisor) receive(requests chan<- request) {
	defer close(requests)
	for {
		var r request
		if s.link.Decode(&r) != nil {
			return
		}
		requests <- r
	}
}

func (s *supervisor) forward(r request) {
	if s.pid == 0 {
		return
	}
	s.tree.scan() // Record the descendants first, because the signal may orphan the command's children.
	if group, _ := syscall.Getpgid(s.pid); r.SignalledGroup == 0 || group != r.SignalledGroup {
		_ = syscall.Kill(s.pid, r.Signal)
	}
}

// reap collects exited children, including adopted ones, and reports whether any children remain.
func (s *supervisor) reap() bool {
	for {
		var status syscall.WaitStatus
		switch pid, err := syscall.Wait4(-1, &status, syscall.WNOHANG, nil); {
		case pid <= 0:
			return !errors.Is(err, syscall.ECHILD)
		case pid == s.pid:
			s.commandExited(status)
		}
	}
}

// commandExited records the command's exit status, and reports a success immediately. A failure
// allows the caller to retry, so Main reports a failure only after all descendants have stopped.
func (s *supervisor) commandExited(status syscall.WaitStatus) {
	s.pid = 0
	switch {
	case s.result.Expired:
	case status.Signaled():
		s.result.Code = exitSignalBase + int(status.Signal())
		s.result.Failure = fmt.Sprintf("was ended by signal %d (%[1]v)", status.Signal())
	case status.ExitStatus() != 0:
		s.result.Code = status.ExitStatus()
		s.result.Failure = fmt.Sprint("exited with code ", status.ExitStatus())
	default:
		s.result.Background = len(s.tree.scan()) > 0
		s.report()
		return
	}
	s.stop()
}

// stopRemaining stops the processes that a terminated command has left running, if there are any.
func (s *supervisor) stopRemaining(sig syscall.Signal) {
	if s.reap(); len(s.tree.scan()) > 0 {
		s.result = cutShort(sig)
		s.stop()
	}
}

func cutShort(sig syscall.Signal) Result {
	return Result{Code: exitSignalBase + int(sig),
		Failure: fmt.Sprintf("exited after signal %d (%[1]v) and left processes running, which were stopped", sig)}
}

// stop sends SIGTERM and starts the grace period.
func (s *supervisor) stop() {
	if s.stopping {
		return
	}
	s.stopping = true
	s.Deadline = min(max(s.Deadline, Now()), Now().Add(s.Grace))
	s.tree.signal(syscall.SIGTERM)
}

// enforceDeadline sends the signals that are due. It returns false if SIGKILL has had no effect.
func (s *supervisor) enforceDeadline() bool {
	if !s.expiring() {
		return true
	}
	if s.pid != 0 {
		s.result = Result{Expired: true, Failure: "was stopped because its lease could not be renewed"}
	}
	s.stop()
	if Now() < s.Deadline {
		return true
	}
	if pids := s.tree.signal(syscall.SIGKILL); Now() >= s.Deadline.Add(killTimeout) {
		s.result.Survivors = pids
		return false
	}
	return true
}
