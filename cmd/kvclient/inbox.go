package main

import (
	"cmp"
	"context"
	"encoding/hex"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
)

var inboxCommand = group("inbox", "Inspect and manage messages, consumers and dead letters.",
	"kvclient inbox list payments --older-than 1h\nkvclient inbox resolve payments order-9527 --applied --result paid\nkvclient help inbox resolve\n", inboxCommands)

var inboxCommands = []*command{
	inboxGetCommand, inboxListCommand, inboxResolveCommand, inboxDeadLettersCommand, inboxDeadLetterCommand,
	inboxRetryCommand, inboxRedriveCommand, inboxDiscardCommand, inboxPauseCommand, inboxResumeCommand,
	inboxConsumersCommand, inboxConsumerCommand, inboxStatsCommand, inboxProcessCommand,
}

// withInbox checks that no argument is empty and calls f with the inbox administration API.
func (a *app) withInbox(ctx context.Context, args []string, f func(context.Context, client.Inbox) error) error {
	if slices.Contains(args, "") {
		return usagef("consumer names and message keys must not be empty")
	}
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error { return f(ctx, c.Inbox()) })
}

type inboxReader func(ctx context.Context, a *app, args []string, options []client.ReadOption) error

// withReadFlags returns the prepare function for a command that accepts the read consistency flags.
func withReadFlags(run inboxReader) func(*pflag.FlagSet) runner {
	return func(fs *pflag.FlagSet) runner {
		var r readFlags
		r.define(fs)
		return func(ctx context.Context, a *app, args []string) error {
			options, err := r.options()
			if err != nil {
				return err
			}
			return run(ctx, a, args, options)
		}
	}
}

// withListFlags is like withReadFlags but also defines --limit.
func withListFlags(run inboxReader) func(*pflag.FlagSet) runner {
	return func(fs *pflag.FlagSet) runner {
		limit := fs.Uint64("limit", 0, "maximum number of entries to list; 0 for all")
		return withReadFlags(func(ctx context.Context, a *app, args []string, options []client.ReadOption) error {
			return run(ctx, a, args, append(options, client.Limit(*limit)))
		})(fs)
	}
}

var inboxGetCommand = &command{
	name: "inbox get", args: "CONSUMER KEY", summary: "Show the record of a message. Exits with 3 if not found.", minArgs: 2, maxArgs: 2,
	details: "age is the time in the current state, and known is the time since the first delivery.\n" +
		"attempts counts grants; failures counts those that reported an error, most recently last-error.",
	examples: "kvclient inbox get payments order-9527\n",
	prepare: withReadFlags(func(ctx context.Context, a *app, args []string, options []client.ReadOption) error {
		return a.withInbox(ctx, args, func(ctx context.Context, x client.Inbox) error {
			m, err := x.Message(ctx, args[0], args[1], options...)
			if err != nil {
				return err
			}
			return a.printRecord(messageHeading+messageDetails, messageRow(&m), messageFields(&m))
		})
	}),
}

var inboxListCommand = &command{
	name: "inbox list", args: "CONSUMER", summary: "List a consumer's messages in one state (default uncertain), oldest first.", minArgs: 1, maxArgs: 1,
	examples: "kvclient inbox list payments -o table\nkvclient inbox list payments --state in_progress --older-than 1h\n",
	prepare: func(fs *pflag.FlagSet) runner {
		state := fs.String("state", string(client.MessageUncertain), "message state: "+strings.Join(messageStates(), ", ")+
			"; released means waiting for another attempt")
		cli.Enum(fs, "state", messageStates()...)
		age := fs.Duration("older-than", 0, "list only messages that have been in the state at least this long")
		return withListFlags(func(ctx context.Context, a *app, args []string, options []client.ReadOption) error {
			if *age < 0 {
				return usagef("--older-than is %v, must not be negative", *age)
			}
			return a.withInbox(ctx, args, func(ctx context.Context, x client.Inbox) error {
				a.hintIfUnknown(ctx, x, args[0], options...)
				return printRecords(a, "messages", messageHeading, x.Messages(ctx, args[0], client.MessageState(*state), *age, options...), messageRow, messageFields)
			})
		})(fs)
	},
}

func messageStates() (names []string) {
	for _, s := range client.MessageStates() {
		names = append(names, string(s))
	}
	return names
}

// Column headings for a message. Lists show only the columns in messageHeading.
const (
	messageHeading = "KEY STATE AGE ATTEMPTS CORRELATION-ID DOWNSTREAM-KEY"
	messageDetails = " KNOWN LEASE FENCE FINGERPRINT ENTITY SEQUENCE RESULT FAILURES MAYBE-SENT LAST-ERROR"
)

func messageRow(m *client.MessageRecord) []string {
	result := optionalText(string(m.Result))
	if m.ResultGone {
		result = expiredPlaceholder
	}
	return []string{
		quoted(m.Key), string(m.State), formatAge(m.Age), number(m.Attempts), optionalText(m.CorrelationID), optionalText(m.DownstreamKey),
		formatAge(m.Known), formatAge(m.Lease), number(m.Fence), optionalText(hex.EncodeToString(m.Fingerprint)), optionalText(m.Entity), number(m.Sequence), result,
		number(m.Failures), strconv.FormatBool(m.MaybeSent), optionalText(m.LastError),
	}
}

func messageFields(m *client.MessageRecord) fields {
	f := fields{
		"state": m.State, "age_ms": m.Age.Milliseconds(), "known_ms": m.Known.Milliseconds(), "lease_ms": m.Lease.Milliseconds(),
		"attempts": m.Attempts, "fence": m.Fence, "external": m.External, "downstream_key": m.DownstreamKey,
		"correlation_id": m.CorrelationID, "fingerprint": hex.EncodeToString(m.Fingerprint), "sequence": m.Sequence, "result_gone": m.ResultGone,
		"failures": m.Failures, "last_error": m.LastError, "maybe_sent": m.MaybeSent,
	}
	f.bytes("key", []byte(m.Key))
	f.bytes("entity", []byte(m.Entity))
	f.bytes("result", m.Result)
	return f
}

// Placeholders for an empty or expired value in text output.
const (
	emptyPlaceholder   = "-"
	expiredPlaceholder = "no longer kept"
)

// optionalText formats a string that may be empty. It quotes a string that would look like a
// placeholder.
func optionalText(s string) string {
	if s == emptyPlaceholder || s == expiredPlaceholder {
		return strconv.Quote(s)
	}
	return cmp.Or(quoted(s), emptyPlaceholder)
}

// formatAge formats a duration for display, truncated to whole seconds.
func formatAge(d time.Duration) string { return d.Truncate(time.Second).String() }

var inboxResolveCommand = &command{
	name: "inbox resolve", args: "CONSUMER KEY", summary: "Record the outcome of an uncertain message.",
	details: "Exits with 4 if the message is not uncertain, or if a worker may still complete it.",
	examples: "kvclient inbox resolve payments order-9527 --applied --result paid\nkvclient inbox resolve payments order-9527 --not-applied\n" +
		"kvclient inbox resolve payments order-9527 --dead --reason 'refunded by hand'\n", minArgs: 2, maxArgs: 2,
	prepare: func(fs *pflag.FlagSet) runner {
		v := resolveFlags{set: fs.Changed}
		fs.BoolVar(&v.applied, "applied", false, "the external side effect happened; complete the message")
		fs.StringVar(&v.result, "result", "", "result to return for duplicates (requires --applied)")
		fs.BoolVar(&v.notApplied, "not-applied", false, "the side effect did not happen; the next delivery processes the message")
		fs.BoolVar(&v.dead, "dead", false, "dead-letter the message so that it is never processed")
		fs.StringVar(&v.reason, "reason", "", "reason to record in the dead letter (requires --dead)")
		return func(ctx context.Context, a *app, args []string) error {
			if err := v.check(); err != nil {
				return err
			}
			return a.updateInbox(ctx, args, func(ctx context.Context, x client.Inbox) (client.Meta, error) {
				return v.resolve(ctx, x, args[0], args[1])
			})
		}
	},
}

// resolveFlags holds the flags of "inbox resolve", which an operator uses to specify a message's
// outcome.
type resolveFlags struct {
	applied, notApplied, dead bool
	result, reason            string
	set                       func(flag string) bool
}

func (v *resolveFlags) check() error {
	n := 0
	for _, given := range []bool{v.applied, v.notApplied, v.dead} {
		if given {
			n++
		}
	}
	switch {
	case n != 1:
		return usagef("exactly one of --applied, --not-applied and --dead must be given")
	case v.set("result") && !v.applied:
		return usagef("--result requires --applied")
	case v.set("reason") && !v.dead:
		return usagef("--reason requires --dead")
	}
	return nil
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

// updateInbox runs an inbox call that returns no data, and prints OK if it succeeds.
func (a *app) updateInbox(ctx context.Context, args []string, call func(context.Context, client.Inbox) (client.Meta, error)) error {
	return a.withInbox(ctx, args, func(ctx context.Context, x client.Inbox) error {
		m, err := call(ctx, x)
		if err != nil {
			return err
		}
		return a.printResult("OK\n", fields{}, m)
	})
}

var inboxStatsCommand = &command{
	name: "inbox stats", summary: "Show inbox totals for all consumers.",
	prepare: withReadFlags(func(ctx context.Context, a *app, args []string, options []client.ReadOption) error {
		return a.withInbox(ctx, args, func(ctx context.Context, x client.Inbox) error {
			s, err := x.Stats(ctx, options...)
			if err != nil {
				return err
			}
			const heading = "RECORDS IN-PROGRESS COMPLETED RELEASED UNCERTAIN STALE DEAD DEAD-LETTERS CONSUMERS ENTITIES BYTES"
			counts := []uint64{s.GetRecords(), s.GetInProgress(), s.GetCompleted(), s.GetReleased(), s.GetUncertain(), s.GetStale(), s.GetDead(),
				s.GetDeadLetters(), s.GetConsumers(), s.GetEntities(), s.GetBytes()}
			f, row := fields{}, []string{}
			for i, name := range strings.Fields(heading) {
				f[strings.ToLower(strings.ReplaceAll(name, "-", "_"))] = counts[i]
				row = append(row, strconv.FormatUint(counts[i], 10))
			}
			return a.printRecord(heading, row, f)
		})
	}),
}
