package main

import (
	"context"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
)

var inboxPauseCommand = &command{
	name: "inbox pause", args: "[CONSUMER]", maxArgs: 1,
	summary: "Stop one consumer, or all, from starting messages.",
	details: "Workers finish the messages that they have started; the others wait in the broker.\n" +
		"Leases, idempotency windows and retention periods keep running.",
	examples: "kvclient inbox pause debits\nkvclient inbox pause --all\n",
	prepare: forOneOrAll(client.Inbox.Pause, client.Inbox.PauseAll,
		"pause every consumer, including those that do not exist yet"),
}

var inboxResumeCommand = &command{
	name: "inbox resume", args: "[CONSUMER]", maxArgs: 1,
	summary:  "Let one paused consumer, or all, start messages again.",
	details:  "If all consumers are paused, resuming one leaves the others paused.",
	examples: "kvclient inbox resume debits\nkvclient inbox resume --all\n",
	prepare: forOneOrAll(client.Inbox.Resume, client.Inbox.ResumeAll,
		"resume every consumer, including those that were paused individually"),
}

// forOneOrAll builds a command that acts on one consumer or on all consumers. It requires an
// explicit --all, so that an unset shell variable cannot select all consumers by accident.
func forOneOrAll(
	one func(client.Inbox, context.Context, string) (client.Meta, error),
	every func(client.Inbox, context.Context) (client.Meta, error),
	usage string,
) func(*pflag.FlagSet) runner {
	return func(fs *pflag.FlagSet) runner {
		all := fs.Bool("all", false, usage)
		return func(ctx context.Context, a *app, args []string) error {
			if *all == (len(args) == 1) {
				return usagef("specify either a consumer or --all")
			}
			return a.updateInbox(ctx, args, func(ctx context.Context, x client.Inbox) (client.Meta, error) {
				if *all {
					return every(x, ctx)
				}
				a.hintIfUnknown(ctx, x, args[0])
				return one(x, ctx, args[0])
			})
		}
	}
}
