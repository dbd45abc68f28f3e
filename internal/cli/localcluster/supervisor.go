package localcluster

import (
	"context"
	"errors"
	"fmt"
	"time"
)

const (
	// maxRestartDelay caps the restart backoff of a node that keeps exiting.
	maxRestartDelay = 30 * time.Second
	// backoffResetAfter is how long a node must run before its restart backoff is reset.
	backoffResetAfter = 30 * time.Second
)

// These kvnode exit codes indicate that a restart would not help.
const (
	exitUsage        = 2
	exitDoNotRestart = 10
)

// State is the state of a node's process, as seen by its supervisor.
type State struct {
	// PID is the ID of the running process, or 0 if none is running.
	PID int
	// Paused reports whether the process is paused.
	Paused bool
	// Wanted reports whether the node is running or will be restarted automatically.
	Wanted bool
	// GaveUp reports whether the node exited with an error that a restart cannot fix.
	GaveUp bool
	// Starts is the number of times that the node was started.
	Starts int
	// Last is the exit status of the most recently exited process.
	Last Exit
}

// supervisor owns the process of one node.
type supervisor struct {
	node   *Node
	wanted bool
	gaveUp bool
	paused bool
	starts int
	proc   *process // nil if no process is running
	last   Exit
	delay  time.Duration // delay before the most recent automatic restart
	retry  *time.Timer   // running while a restart is pending
}

// run starts the node, unless the cluster has a Site, and handles calls, exits and restarts until
// ctx is done. It then stops the node.
func (s *supervisor) run(ctx context.Context) {
	if s.node.cluster.config.Site == nil {
		s.launch()
	}
	for {
		s.publish()
		select {
		case call := <-s.node.calls:
			s.reap() // a caller that saw the process exit must see the updated state
			call(s)
		case <-s.exited():
			s.handleExit()
		case <-s.restartDue():
			s.launch()
		case <-ctx.Done():
			s.shutdown()
			s.publish()
			return
		}
	}
}

func (s *supervisor) publish() {
	state := State{Paused: s.paused, Wanted: s.wanted && !s.gaveUp, GaveUp: s.gaveUp, Starts: s.starts, Last: s.last}
	if s.proc != nil {
		state.PID = s.proc.cmd.Process.Pid
	}
	s.node.state.Store(&state)
}

// exited returns a channel that is closed when the process exits. If no process is running, it
// returns a nil channel, which blocks forever.
func (s *supervisor) exited() <-chan struct{} {
	if s.proc == nil {
		return nil
	}
	return s.proc.done
}

func (s *supervisor) restartDue() <-chan time.Time {
	if s.retry == nil {
		return nil
	}
	return s.retry.C
}

// start starts the process unless it is already running.
func (s *supervisor) start() error {
	s.cancelRetry()
	if s.gaveUp {
		s.gaveUp = false
		s.node.cluster.gaveUp.Add(-1)
	}
	s.wanted = true
	if s.proc != nil {
		return nil
	}
	p, err := startProcess(&s.node.cluster.config, s.node)
	if err != nil {
		return err
	}
	s.proc = p
	s.starts++
	s.node.cluster.logf("%s started (pid %d): client %s, raft %s, http %s", s.node.id, p.cmd.Process.Pid,
		s.node.ClientAddress(), s.node.RaftAddress(), s.node.HTTPAddress())
	return nil
}

// launch starts the process, and schedules a retry if that fails.
func (s *supervisor) launch() {
	if err := s.start(); err != nil {
		s.scheduleRestart(fmt.Sprintf("failed to start: %v", err), false)
	}
}

// reap records the exit of the process, if it has exited.
func (s *supervisor) reap() {
	select {
	case <-s.exited():
		s.handleExit()
	default:
	}
}

func (s *supervisor) handleExit() {
	p := s.proc
	s.proc, s.paused, s.last = nil, false, p.exit
	c := s.node.cluster
	switch {
	case !s.wanted, c.config.Site != nil:
		s.wanted = false
		c.logf("%s stopped (%s)", s.node.id, p.exit.Text)
	case p.exit.Code == exitUsage || p.exit.Code == exitDoNotRestart:
		s.giveUp()
	default:
		s.scheduleRestart("exited ("+p.exit.Text+")", p.killed || time.Since(p.started) > backoffResetAfter)
	}
}

// scheduleRestart restarts the node after a delay. The delay doubles on each call unless
// resetBackoff is true.
func (s *supervisor) scheduleRestart(event string, resetBackoff bool) {
	c := s.node.cluster
	base := c.config.RestartDelay
	if base == 0 {
		c.logf("%s %s", s.node.id, event)
		return
	}
	if s.delay *= 2; s.delay == 0 || resetBackoff {
		s.delay = base
	}
	s.delay = min(s.delay, maxRestartDelay)
	s.retry = time.NewTimer(s.delay)
	c.logf("%s %s, restarting in %v", s.node.id, event, s.delay)
}

func (s *supervisor) giveUp() {
	s.gaveUp = true
	c := s.node.cluster
	c.logf("%s exited (%s) and will not be restarted. Last lines of %s:\n%s", s.node.id, s.last.Text, s.node.LogPath(), s.node.LogTail())
	if int(c.gaveUp.Add(1)) == len(c.nodes) {
		c.giveUp(ErrAllGaveUp)
	}
}

func (s *supervisor) cancelRetry() {
	if s.retry != nil {
		s.retry.Stop()
		s.retry = nil
	}
}

// shutdown stops the process gracefully, and kills the process if it does not stop in time.
func (s *supervisor) shutdown() {
	s.cancelRetry()
	s.wanted = false
	if s.proc == nil {
		return
	}
	// Resume the node, because a paused node cannot shut down. The signal fails only if the node
	// has exited.
	_ = s.proc.cmd.Process.Signal(continueSignal)
	s.proc.stop()
	timeout := time.NewTimer(s.node.cluster.stopTimeout)
	defer timeout.Stop()
	select {
	case <-s.proc.done:
	case <-timeout.C:
		s.node.cluster.logf("%s did not stop within %v; killing it", s.node.id, s.node.cluster.stopTimeout)
		_ = s.proc.cmd.Process.Kill() // fails only if the process has already exited
		<-s.proc.done
	}
	s.handleExit()
}

// ErrNotUp is returned when a signal is sent to a node that is not running.
var ErrNotUp = errors.New("the node is not running")
