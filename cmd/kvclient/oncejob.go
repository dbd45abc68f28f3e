package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/supervise"
	"github.com/kvonce/kvonce/internal/cli/watchdog"
)

// signalledCloseTimeout is less than the 10 s that Docker allows between SIGTERM and SIGKILL.
const signalledCloseTimeout = 8 * time.Second

// job is one invocation of "kvclient once". In the inbox, each job is represented by a consumer,
// and each run of the job by a message.
type job struct {
	app       *app
	name, key string
	args      []string
	lease     time.Duration
	quiet     bool
	// rerunnable declares that the command is safe to repeat. atMostOnce only names the default.
	rerunnable, atMostOnce bool
}

// run executes the job. It does not use app.withClient, because that method applies --timeout to
// its whole callback and may call the callback twice.
func (j *job) run(ctx context.Context) error {
	surviveClosedPipes()
	starting := watchdog.New(ctx, j.app.timeout)
	defer starting.End()
	c, err := j.app.open(starting, "kvclient once")
	if err != nil {
		return err
	}
	defer j.app.closeBriefly(c)
	requested := supervise.Now()
	grant, receipt, err := j.consumer(c).Begin(starting, j.message())
	if isUnanswered(err) && !j.rerunnable {
		return j.releaseLateGrant(ctx, c, err)
	}
	if err != nil {
		return j.notGranted(err)
	}
	starting.Renew() // On a slow cluster, the steps together take longer than --timeout.
	if receipt != nil {
		j.skip(starting, c.Inbox())
		return nil
	}
	if err := j.extendRetention(starting, c.Inbox()); err != nil {
		return j.recordFailure(grant, supervise.NotStarted(exitUnavailable, err))
	}
	starting.Renew()
	lease := &jobLease{grant: grant, duration: j.lease, renewed: requested}
	if err := lease.renewIfDue(starting); err != nil {
		return j.recordFailure(grant, supervise.NotStarted(exitUnavailable, err))
	}
	return runSupervised(ctx, lease, j.args, nil, func(result supervise.Result) error {
		if result.Failure != "" {
			return j.recordFailure(grant, result)
		}
		return j.recordSuccess(grant)
	})
}

// isUnanswered reports whether a request may have run without a response. The cluster's verdict that a
// run is uncertain has an unknown outcome too.
func isUnanswered(err error) bool {
	_, decided := errors.AsType[*client.MessageError](err)
	return !decided && client.OutcomeOf(err) == client.Unknown
}

// releaseLateGrant closes the client after a request for the lease got no response. Closing releases a
// lease that is granted late, which would otherwise make a run uncertain that never started.
func (j *job) releaseLateGrant(ctx context.Context, c *client.Client, cause error) error {
	j.app.hint("the command was not started; waiting for the cluster, to release any lease")
	limited, cancel := context.WithTimeout(context.Background(), j.lease)
	defer cancel()
	// A signal shortens the wait, but still leaves time for a response.
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(signalledCloseTimeout, cancel) })
	defer stop()
	return j.unanswered(cause, c.Close(limited) == nil)
}

func (j *job) consumer(c *client.Client) *client.Consumer {
	if j.rerunnable {
		return c.Consumer(j.name, client.WithLease(j.lease))
	}
	return c.Consumer(j.name, client.WithLease(j.lease), client.WithExternal(0))
}

// mayRetry reports whether the next invocation may repeat a run that did not succeed. A command's
// failure never proves that it had no side effect.
func (j *job) mayRetry(result supervise.Result) bool { return j.rerunnable || result.NotStarted }

// message returns the inbox message for this run. The message omits the command line, which may
// contain secrets, differ between machines, or be corrected before a retry.
func (j *job) message() client.Message {
	return client.Message{Key: j.key, CorrelationID: processName()}
}

// recordSuccess marks the run as completed. It keeps trying even after --timeout has passed,
// because a run whose success is not recorded becomes uncertain, or is repeated.
func (j *job) recordSuccess(grant *client.Grant) error {
	limit := j.app.timeout + j.lease
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	warning := time.AfterFunc(j.app.timeout, func() {
		j.app.hint("the command succeeded, but the cluster has not confirmed that it recorded the success; trying for another %v", j.lease)
	})
	defer warning.Stop()
	if _, err := grant.Complete(ctx, nil); err != nil {
		return j.notRecorded(err)
	}
	return nil
}

// recordFailure releases the lease, unless some of the command's processes are still running. It
// returns the error that kvclient should exit with.
func (j *job) recordFailure(grant *client.Grant, result supervise.Result) error {
	if len(result.Survivors) > 0 {
		return j.failed(result, fmt.Errorf("processes %v could not be killed; stop them first", result.Survivors))
	}
	ctx, cancel := context.WithTimeout(context.Background(), j.app.timeout)
	defer cancel()
	return j.failed(result, j.endGrant(ctx, grant, result))
}

// endGrant lets the next invocation retry the run, or leaves the run to an operator.
func (j *job) endGrant(ctx context.Context, grant *client.Grant, result supervise.Result) error {
	reason := errors.New("the command " + result.Failure)
	if j.mayRetry(result) {
		return grant.Abandon(ctx, client.NotSent(reason))
	}
	err := grant.Release(ctx, reason)
	if errors.Is(err, client.ErrUncertain) { // The run is supposed to become uncertain.
		return nil
	}
	return err
}
