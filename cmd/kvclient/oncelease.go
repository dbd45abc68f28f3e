package main

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/supervise"
)

// jobLease ties a command's deadline to a grant. The lease is renewed after a sixth of its
// duration. The last sixth is a safety margin: the command is killed before that period begins.
type jobLease struct {
	grant    *client.Grant
	duration time.Duration
	// renewed is the time at which the last successful request was sent. The lease in the cluster
	// cannot have started before this time.
	renewed supervise.Instant
}

func (l *jobLease) interval() time.Duration { return l.duration / 6 }

func (l *jobLease) grace() time.Duration { return min(l.interval(), maxGrace) }

func (l *jobLease) deadline() supervise.Instant { return l.renewed.Add(l.duration - l.interval()) }

// renewIfDue renews the lease if the renewal interval has passed. A renewal can be due immediately
// if a failover delayed the response to the grant or to the previous renewal.
func (l *jobLease) renewIfDue(ctx context.Context) error {
	now := supervise.Now()
	if now < l.renewed.Add(l.interval()) {
		return nil
	}
	if err := l.grant.Extend(ctx); err != nil {
		return err
	}
	l.renewed = now
	return nil
}

func (l *jobLease) renewUntilDone(ctx context.Context, cmd *supervise.Command) (err error) {
	for {
		wait := time.Duration(l.renewed.Add(l.interval()) - supervise.Now())
		if err != nil {
			wait = min(l.interval(), time.Second)
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return err
		}
		err = l.renewIfDue(ctx)
		if _, lost := errors.AsType[*client.MessageError](err); lost {
			cmd.SetDeadline(supervise.Now()) // another machine may already be running the command
			return err
		}
		cmd.SetDeadline(l.deadline())
	}
}
