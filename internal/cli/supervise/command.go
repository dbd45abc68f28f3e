//go:build linux || darwin

package supervise

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"syscall"
	"time"
)

// Command is a supervised command. A process must not start any other child processes while it is
// running a Command.
type Command struct {
	supervisor *exec.Cmd
	link       link
	signals    chan os.Signal
	// terminations holds the terminating signals that have arrived.
	terminations chan os.Signal
	tree         tree
}

// Check reports whether this system can supervise commands.
func Check() error {
	_, err := processesByParent()
	return err
}

// Start starts a command and forwards signals to it until [Command.Close] is called. The context
// applies only to the Start call itself. If Start returns an error, the command has not run.
func Start(ctx context.Context, config Config) (*Command, error) {
	children, err := processesByParent()
	if err := cmp.Or(err, adoptOrphans()); err != nil {
		return nil, err
	}
	// If a shell started this program with exec, the shell's other children are now children of
	// this process. Exclude them from supervision.
	c := &Command{tree: tree{unrelated: children[os.Getpid()]}, signals: catchSignals()}
	c.terminations = catch(terminatingSignals)
	if err := c.startSupervisor(); err != nil {
		signal.Stop(c.signals)
		signal.Stop(c.terminations)
		return nil, fmt.Errorf("supervisor process: %w", err)
	}
	if err := c.configure(ctx, config); err != nil {
		c.Close()
		return nil, err
	}
	go c.forwardSignals()
	return c, nil
}

func (c *Command) startSupervisor() error {
	path, err := executable()
	if err != nil {
		return err
	}
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		return err
	}
	defer func() { _ = syscall.Close(fds[1]) }()
	c.link = newLink(fds[0])
	// The socket keeps its descriptor number, because passing it in ExtraFiles would overwrite
	// descriptor 3, which may be meant for the command. The supervisor has a different process
	// name, so it survives when an operator kills the calling process by name.
	c.supervisor = &exec.Cmd{Path: path, Args: []string{"job-supervisor", Argument, strconv.Itoa(fds[1])},
		Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr}
	if err = c.supervisor.Start(); err != nil {
		_ = c.link.file.Close()
	}
	return err
}

// configure sends config to the supervisor. It first waits until the supervisor is ready, so that a
// supervisor that fails to start is not mistaken for a crashed command.
func (c *Command) configure(ctx context.Context, config Config) error {
	var ready bool
	if err := c.link.Decode(&ready); err != nil {
		return fmt.Errorf("the supervisor process exited early: %w", err)
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return c.link.Encode(config)
}

func (c *Command) forwardSignals() {
	for sig := range c.signals {
		c.send(request{Signal: sig.(syscall.Signal), SignalledGroup: keyboardGroup(sig)})
	}
}

// send sends a request to the supervisor. It ignores errors, because an error means that the
// supervisor has exited, and Command.Wait detects that case.
func (c *Command) send(r request) { _ = c.link.Encode(r) }

// SetDeadline replaces the deadline. Once SIGTERM has been sent, a new deadline can only make
// SIGKILL happen sooner. SetDeadline may be called concurrently with Wait.
func (c *Command) SetDeadline(deadline Instant) { c.send(request{Deadline: deadline}) }

// signalDelay is how long to wait for a signal that was sent to the whole process group, as Ctrl-C
// is. The command can handle such a signal and exit before this process has been scheduled. The
// delay also lets a process that only copies the command's output, such as tee, exit normally.
const signalDelay = 250 * time.Millisecond

// Wait waits for the command to exit. If the command failed or was asked to terminate, Wait also
// stops all its descendants. Otherwise its descendants remain under supervision.
func (c *Command) Wait() Result {
	var result Result
	if err := c.link.Decode(&result); err != nil {
		_ = c.supervisor.Wait()
		return Result{Code: exitSignalBase + int(syscall.SIGKILL), Survivors: c.killOrphans(),
			Failure: fmt.Sprintf("lost its supervisor process (%v)", c.supervisor.ProcessState)}
	}
	if result.Background {
		if sig, ok := c.awaitTermination(); ok {
			return c.stopRemaining(sig)
		}
	}
	return result
}

// awaitTermination returns the terminating signal that has arrived by the end of signalDelay.
func (c *Command) awaitTermination() (sig syscall.Signal, ok bool) {
	time.Sleep(signalDelay)
	select {
	case received := <-c.terminations:
		return received.(syscall.Signal), true
	default:
		return 0, false
	}
}

// stopRemaining stops the descendants of a command that exited with 0 after a terminating signal.
// If it has any, their work is cut short, so the command did not succeed.
func (c *Command) stopRemaining(sig syscall.Signal) (result Result) {
	c.send(request{TerminatedBy: sig})
	if c.link.Decode(&result) != nil { // The supervisor exits without a report if nothing remains.
		_ = c.supervisor.Wait()
		if len(c.tree.scan()) > 0 { // The supervisor was killed.
			result = cutShort(sig)
			result.Survivors = c.killOrphans()
		}
	}
	return result
}

// killOrphans kills the processes that were adopted from a dead supervisor, and returns the IDs of
// any processes that survive.
func (c *Command) killOrphans() []int {
	for limit := Now().Add(killTimeout); ; time.Sleep(pollInterval) {
		pids := c.tree.signal(syscall.SIGKILL)
		if len(pids) == 0 || Now() >= limit {
			return pids
		}
		for _, pid := range pids {
			_, _ = syscall.Wait4(pid, nil, syscall.WNOHANG, nil)
		}
	}
}

// Detach lets the background processes of a successful command keep running.
func (c *Command) Detach() { c.send(request{Detach: true}) }

// Close stops any processes that are still supervised, and waits for them.
func (c *Command) Close() {
	_ = c.link.file.Close()
	_ = c.supervisor.Wait() // Ignore the error, because Command.Wait has already reported the result.
	signal.Stop(c.terminations)
	signal.Stop(c.signals)
	close(c.signals)
}
