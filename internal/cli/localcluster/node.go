package localcluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
)

// Node is one node of a cluster. Its methods are safe for concurrent use. They block until the
// cluster is running, and return ErrNotRunning after it has stopped.
type Node struct {
	cluster *Cluster
	number  int // starts at 1
	id      string
	calls   chan func(*supervisor)
	state   atomic.Pointer[State]
}

func newNode(c *Cluster, number int) *Node {
	n := &Node{cluster: c, number: number, id: nodeID(number), calls: make(chan func(*supervisor))}
	n.state.Store(&State{})
	return n
}

// ID returns the node ID.
func (n *Node) ID() string { return n.id }

// ClientAddress returns host:port of the client service.
func (n *Node) ClientAddress() string { return n.cluster.config.address(clientOffset, n.number) }

// RaftAddress returns host:port of the raft port.
func (n *Node) RaftAddress() string { return n.cluster.config.address(raftOffset, n.number) }

// HTTPAddress returns host:port of the HTTP port.
func (n *Node) HTTPAddress() string { return n.cluster.config.address(httpOffset, n.number) }

// DataDir returns the node's data directory.
func (n *Node) DataDir() string { return filepath.Join(n.cluster.config.DataDir, n.id) }

// LogPath returns the file that the node logs to.
func (n *Node) LogPath() string {
	if site := n.cluster.config.Site; site != nil {
		return site.LogPath(n.id)
	}
	return filepath.Join(n.DataDir(), logFile)
}

// LogTail returns the last lines of the log, or the error text if the log cannot be read.
func (n *Node) LogTail() string { return tail(n.LogPath()) }

// State returns the current state of the node's process.
func (n *Node) State() State { return *n.state.Load() }

// args returns the node's command-line flags. Node-specific flags come last so that they take
// precedence.
func (n *Node) args() []string {
	c := &n.cluster.config
	args := []string{
		"--id=" + n.id, "--data-dir=" + n.DataDir(), "--parent-pipe",
		"--listen-client=" + n.ClientAddress(), "--listen-raft=" + n.RaftAddress(), "--listen-http=" + n.HTTPAddress(),
		"--initial-cluster=" + c.initialCluster(),
	}
	args = append(args, n.cluster.encryption.Load().flags(n.id)...)
	args = append(args, c.Flags...)
	return append(args, c.NodeFlags[n.id]...)
}

// call runs f on the supervisor goroutine and returns the error from f.
func (n *Node) call(ctx context.Context, f func(*supervisor) error) error {
	done := make(chan error, 1)
	run := func(s *supervisor) {
		err := f(s)
		s.publish()
		done <- err
	}
	select {
	case n.calls <- run:
		return <-done
	case <-n.cluster.done:
		return ErrNotRunning
	case <-ctx.Done():
		return fmt.Errorf("node %s: %w", n.id, context.Cause(ctx))
	}
}

// Start starts the node unless it is already running. If Config.RestartDelay is set, the node is
// restarted when it exits.
func (n *Node) Start(ctx context.Context) error { return n.call(ctx, (*supervisor).start) }

// Stop stops the node gracefully (SIGTERM) and waits for it to exit. The node stays stopped until
// Start is called.
func (n *Node) Stop(ctx context.Context) (Exit, error) {
	return n.awaitExit(ctx, func(s *supervisor) error {
		s.wanted = false
		s.cancelRetry()
		return s.signal(syscall.SIGTERM)
	})
}

// Kill kills the node (SIGKILL) and waits for it to exit. If Config.RestartDelay is set, the node
// is restarted.
func (n *Node) Kill(ctx context.Context) (Exit, error) {
	return n.awaitExit(ctx, func(s *supervisor) error {
		if s.proc != nil {
			s.proc.killed = true
		}
		return s.signal(os.Kill)
	})
}

// Wait waits for the current process to exit and returns its exit status. If no process is running,
// it returns the exit status of the previous one.
func (n *Node) Wait(ctx context.Context) (Exit, error) {
	return n.awaitExit(ctx, func(*supervisor) error { return nil })
}

// awaitExit runs action on the supervisor goroutine and then waits for the current process to exit.
func (n *Node) awaitExit(ctx context.Context, action func(*supervisor) error) (exit Exit, err error) {
	var p *process
	err = n.call(ctx, func(s *supervisor) error {
		p, exit = s.proc, s.last
		return action(s)
	})
	if err != nil || p == nil {
		return exit, err
	}
	select {
	case <-p.done:
		// Make a no-op call to wait until the supervisor has recorded the exit, unless the cluster
		// is shutting down.
		if err := n.call(ctx, func(*supervisor) error { return nil }); err != nil && !errors.Is(err, ErrNotRunning) {
			return p.exit, err
		}
		return p.exit, nil
	case <-ctx.Done():
		return Exit{}, fmt.Errorf("node %s: %w", n.id, context.Cause(ctx))
	}
}

// Restart stops the node gracefully and starts it.
func (n *Node) Restart(ctx context.Context) error {
	if _, err := n.Stop(ctx); err != nil {
		return err
	}
	return n.Start(ctx)
}

// Pause suspends the process (SIGSTOP). It keeps its connections open but does not respond.
func (n *Node) Pause(ctx context.Context) error { return n.send(ctx, pauseSignal) }

// Continue resumes a paused process (SIGCONT).
func (n *Node) Continue(ctx context.Context) error { return n.send(ctx, continueSignal) }

func (n *Node) send(ctx context.Context, sig os.Signal) error {
	return n.call(ctx, func(s *supervisor) error {
		if s.proc == nil {
			return fmt.Errorf("node %s: %w", n.id, ErrNotUp)
		}
		s.paused = sig == pauseSignal
		return s.signal(sig)
	})
}

// signal sends sig to the process, if one is running.
func (s *supervisor) signal(sig os.Signal) error {
	if s.proc == nil {
		return nil
	}
	if err := s.proc.cmd.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("node %s: %w", s.node.id, err)
	}
	return nil
}
