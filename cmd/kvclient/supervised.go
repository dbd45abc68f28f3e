package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/supervise"
)

// maxGrace is the longest time between SIGTERM and SIGKILL.
const maxGrace = 10 * time.Second

// permit is a time-limited authorization to run a command. It is either a job's lease or a lock.
type permit interface {
	// deadline returns the time by which the command must have stopped unless the permit is
	// renewed.
	deadline() supervise.Instant
	// grace returns how long before the deadline the command receives SIGTERM.
	grace() time.Duration
	// renewUntilDone keeps the command's deadline up to date. If the permit may have been lost, it
	// returns an error that explains why.
	renewUntilDone(ctx context.Context, cmd *supervise.Command) error
}

// runSupervised runs a command for as long as the permit is valid. It passes the command's result
// to the finish callback and returns the callback's error. Background processes are left running
// only if that error is nil. Once the command has started, signals are forwarded to the command,
// and they do not interrupt the permit's renewal or the finish callback.
func runSupervised(ctx context.Context, p permit, args, env []string, finish func(supervise.Result) error) error {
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

// closeTimeout is how long a client may take to close. It gives the client time to release a grant
// or lock that arrives after the request for it was interrupted.
const closeTimeout = 2 * time.Second

// closeBriefly closes a client with a short timeout of its own. It is meant for commands that may
// run for longer than --timeout.
func (a *app) closeBriefly(c *client.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), min(a.timeout, closeTimeout))
	defer cancel()
	_ = c.Close(ctx) // each call has reported its own outcome
}

// processName returns a name by which operators can identify this process.
func processName() string {
	host, _ := os.Hostname() // the host name is only informational
	return fmt.Sprintf("%s[%d]", host, os.Getpid())
}
