package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/supervise"
)

// maxGrace is the longest time between SIGTERM and SIGKILL.
const maxGrace = 10 * time.Second

// permit is the time-limited right to run a command: a job's lease, or a lock.
type permit interface {
	// deadline is when the command must be dead unless the permit is renewed.
	deadline() supervise.Instant
	// grace is how long before the deadline the command receives SIGTERM.
	grace() time.Duration
	// renewUntilDone keeps the command's deadline current. It returns why the permit is in doubt,
	// if it is.
	renewUntilDone(ctx context.Context, cmd *supervise.Command) error
}

// runSupervised runs a command for as long as the permit is valid, passes its result to finish, and
// returns finish's error. Background processes survive only if that error is nil. Once the command
// has started, signals are forwarded to it and interrupt neither renewal nor finish.
func runSupervised(ctx context.Context, p permit, args, env []string, finish func(supervise.Result) error) error {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // a closed stderr must not prevent finish
	cmd, err := supervise.Start(ctx, supervise.Config{Args: args, Env: env, Deadline: p.deadline(), Grace: p.grace()})
	if err != nil {
		return finish(supervise.NotStarted(supervise.ExitCannotStart, err))
	}
	defer cmd.Close()
	renewing, stopRenewing := context.WithCancelCause(context.Background())
	renewal := make(chan error)
	go func() { renewal <- p.renewUntilDone(renewing, cmd) }()
	result := cmd.Wait()
	stopRenewing(errNoResponse)
	if err := <-renewal; err != nil && result.Expired {
		result.Failure += ": " + err.Error()
	}
	if err := finish(result); err != nil {
		return err
	}
	cmd.Detach()
	return nil
}

var errNoResponse = errors.New("the cluster did not respond in time")

// closeTimeout lets a client return a grant or lock that arrives after its request was interrupted.
const closeTimeout = 2 * time.Second

// closeBriefly closes the client of a command that outlasts --timeout.
func (a *app) closeBriefly(c *client.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), min(a.timeout, closeTimeout))
	defer cancel()
	_ = c.Close(ctx) // each call has reported its own outcome
}

// processName identifies this process to operators.
func processName() string {
	host, _ := os.Hostname() // only informational
	return fmt.Sprintf("%s[%d]", host, os.Getpid())
}
