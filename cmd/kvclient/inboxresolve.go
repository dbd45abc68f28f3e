package main

import (
	"cmp"
	"context"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
)

var inboxResolveCommand = &command{
	name: "inbox resolve", args: "CONSUMER [KEY]", summary: "Record the outcome of uncertain or stopped messages.",
	details: "With a KEY, exits with 4 if the message is neither uncertain nor stopped, or if a worker may\n" +
		"still complete it.\n" + bulkDetails,
	examples: "kvclient inbox resolve debits order-9527 --applied --result paid\n" +
		"kvclient inbox resolve debits --keys-from unpaid.txt --not-applied\n" +
		"kvclient inbox resolve debits order-9527 --dead --reason 'refunded by hand'\n", minArgs: 1, maxArgs: 2,
	prepare: func(fs *pflag.FlagSet) runner {
		var v resolveFlags
		v.define(fs)
		return v.run
	},
}

// resolveFlags holds the flags of "inbox resolve", which an operator uses to specify a message's
// outcome.
type resolveFlags struct {
	applied, notApplied, dead bool
	result, reason            string
	bulk                      bulkFlags
	version                   versionFlag
}

func (v *resolveFlags) define(fs *pflag.FlagSet) {
	fs.BoolVar(&v.applied, "applied", false, "the external side effect happened; complete the message")
	fs.StringVar(&v.result, "result", "", "result to return for duplicates (requires --applied)")
	fs.BoolVar(&v.notApplied, "not-applied", false, "the side effect did not happen; the next delivery processes the message")
	fs.BoolVar(&v.dead, "dead", false, "dead-letter the message so that it is never processed")
	fs.StringVar(&v.reason, "reason", "", "reason to record in the dead letter (requires --dead)")
	v.bulk.define(fs)
	v.version.define(fs)
}

func (v *resolveFlags) check() error {
	switch fs := v.bulk.fs; {
	case countTrue(v.applied, v.notApplied, v.dead) != 1:
		return usagef("exactly one of --applied, --not-applied and --dead must be given")
	case fs.Changed("result") && !v.applied:
		return usagef("--result requires --applied")
	case fs.Changed("reason") && !v.dead:
		return usagef("--reason requires --dead")
	default:
		return cmp.Or(v.version.check(), rejectFlagAsValue(fs, "result", "reason"))
	}
}

func (v *resolveFlags) run(ctx context.Context, a *app, args []string) error {
	if err := v.check(); err != nil {
		return err
	}
	s, err := v.bulk.selection(a, args)
	if err != nil {
		return err
	}
	if !s.many {
		return a.updateInbox(ctx, args, func(ctx context.Context, x client.Inbox) (client.Meta, error) {
			return v.resolve(ctx, v.version.apply(x), args[0], args[1])
		})
	}
	apply := func(ctx context.Context, x client.Inbox, o client.BulkOptions) (client.BulkSummary, error) {
		switch {
		case v.applied:
			return x.ResolveKeysApplied(ctx, args[0], s.keys, []byte(v.result), o)
		case v.dead:
			return x.ResolveKeysDead(ctx, args[0], s.keys, v.reason, o)
		}
		return x.ResolveKeysNotApplied(ctx, args[0], s.keys, o)
	}
	return v.bulk.run(ctx, a, args[0], "resolved", s, apply)
}

func (v *resolveFlags) resolve(ctx context.Context, x client.Inbox, consumer, key string) (client.Meta, error) {
	switch {
	case v.applied:
		return x.ResolveApplied(ctx, consumer, key, []byte(v.result))
	case v.dead:
		return x.ResolveDead(ctx, consumer, key, v.reason)
	}
	return x.ResolveNotApplied(ctx, consumer, key)
}
