package main

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
)

// leasePoll is the longest interval at which "inbox stop --wait-lease" checks a lease.
const leasePoll = time.Second

var inboxStopCommand = &command{
	name: "inbox stop", args: "CONSUMER KEY", minArgs: 2, maxArgs: 2,
	summary: "Hold one message, so that it can be resolved.",
	details: "The message need not have arrived yet. Workers wait until you resolve or unstop it.\n" +
		"A worker that holds its lease can still complete it, but cannot renew the lease.\n" +
		"Exits with 4 if the message has finished. 'inbox list --state stopped' lists stopped messages.",
	examples: "kvclient inbox stop debits order-9527 --wait-lease --reason 'card processor rejects it'\n",
	prepare: func(fs *pflag.FlagSet) runner {
		var version versionFlag
		version.define(fs)
		reason := fs.String("reason", "", "note for other operators")
		wait := fs.Bool("wait-lease", false, "wait until the lease has ended, however long that takes, and then show the message")
		return func(ctx context.Context, a *app, args []string) error {
			if err := cmp.Or(version.check(), rejectFlagAsValue(fs, "reason")); err != nil {
				return err
			}
			return a.withInbox(ctx, args, func(ctx context.Context, x client.Inbox) error {
				a.hintIfUnknown(ctx, x, args[0])
				if _, err := x.Message(ctx, args[0], args[1]); errors.Is(err, client.ErrNotFound) {
					a.hint("the inbox has no record of message %s; if the key is misspelled, unstop it", quoted(args[1]))
				}
				m, err := version.apply(x).Stop(ctx, args[0], args[1], *reason)
				switch {
				case err != nil:
					return err
				case *wait:
					return a.waitOutLease(ctx, x, args[0], args[1])
				}
				return a.printResult("OK\n", fields{}, m)
			})
		}
	},
}

// waitOutLease waits until a stopped message can be resolved, and prints its record.
func (a *app) waitOutLease(ctx context.Context, x client.Inbox, consumer, key string) error {
	for first := true; ; first = false {
		a.watchdog.Renew()
		m, err := x.Message(ctx, consumer, key)
		switch {
		case err != nil && ctx.Err() != nil && !a.watchdog.Expired():
			return &exitError{code: exitInterrupted,
				error: failure("", "INTERRUPTED", client.Applied, "interrupted; the message remains stopped")}
		case err != nil:
			return err
		case !m.Stopped:
			return failure("stop", client.CodeRefused, client.Applied, "the message is no longer stopped; its state is %s", m.State)
		case m.Lease == 0:
			return a.printMessage(&m)
		case first:
			a.hint("the message is stopped; waiting %v for its lease to end", m.Lease.Round(time.Second))
		}
		resume := a.watchdog.Pause()
		select {
		case <-time.After(min(m.Lease+leasePoll/20, leasePoll)):
		case <-ctx.Done():
		}
		resume()
	}
}

var inboxUnstopCommand = &command{
	name: "inbox unstop", args: "CONSUMER KEY", minArgs: 2, maxArgs: 2,
	summary: "Let a stopped message run again.",
	prepare: func(fs *pflag.FlagSet) runner {
		var version versionFlag
		version.define(fs)
		return func(ctx context.Context, a *app, args []string) error {
			if err := version.check(); err != nil {
				return err
			}
			return a.updateInbox(ctx, args, func(ctx context.Context, x client.Inbox) (client.Meta, error) {
				// Unstop also succeeds for a misspelled key.
				if m, err := x.Message(ctx, args[0], args[1]); (err == nil && !m.Stopped) || errors.Is(err, client.ErrNotFound) {
					a.hint("message %s was not stopped", quoted(args[1]))
				}
				return version.apply(x).Unstop(ctx, args[0], args[1])
			})
		}
	},
}
