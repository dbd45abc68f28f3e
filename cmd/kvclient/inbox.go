package main

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
)

var inboxCommand = group("inbox", "Inspect and manage messages, consumers and dead letters.",
	"kvclient inbox list debits --older-than 1h\nkvclient inbox retry debits --all\nkvclient inbox resolve debits order-9527 --applied --result paid\nkvclient help inbox resolve\n", inboxCommands)

var inboxCommands = []*command{
	inboxGetCommand, inboxListCommand, inboxStopCommand, inboxUnstopCommand, inboxResolveCommand,
	inboxCloseRequestsCommand, inboxDeadLettersCommand, inboxDeadLetterCommand,
	inboxRetryCommand, inboxRedriveCommand, inboxDiscardCommand, inboxPauseCommand, inboxResumeCommand,
	inboxConsumersCommand, inboxConsumerCommand, inboxStatsCommand, inboxProcessCommand,
	inboxImportCommand, inboxExportCommand,
}

// withInbox checks that no argument is empty and calls f with the inbox administration API.
func (a *app) withInbox(ctx context.Context, args []string, f func(context.Context, client.Inbox) error) error {
	if err := requireNames(args); err != nil {
		return err
	}
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error { return f(ctx, c.Inbox()) })
}

func requireNames(args []string) error {
	if slices.Contains(args, "") {
		return usagef("consumer names and message keys must not be empty")
	}
	return nil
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
			// A long listing must not time out while it makes progress.
			return run(ctx, a, args, append(options, client.Limit(*limit), client.OnPage(func() { a.watchdog.Renew() })))
		})(fs)
	}
}

var inboxGetCommand = &command{
	name: "inbox get", args: "CONSUMER KEY", summary: "Show the record of a message. Exits with 3 if not found.", minArgs: 2, maxArgs: 2,
	details: "age is the time in the current state, and known is the time since the first delivery.\n" +
		"attempts is how often a worker was granted a lease on the message. failures is how many attempts\n" +
		"reported an error, and last-error is the latest of those errors.\n" +
		"lost-grants counts leases that expired without a release. crashes counts the lost grants during which\n" +
		"the worker ran no other message. Times are in UTC.",
	examples: "kvclient inbox get debits order-9527\n",
	prepare: withReadFlags(func(ctx context.Context, a *app, args []string, options []client.ReadOption) error {
		return a.withInbox(ctx, args, func(ctx context.Context, x client.Inbox) error {
			m, err := x.Message(ctx, args[0], args[1], options...)
			if errors.Is(err, client.ErrNotFound) {
				a.hintIfService(ctx, x, args[0], options)
			}
			if err != nil {
				return err
			}
			return a.printMessage(&m)
		})
	}),
}

func (a *app) printMessage(m *client.MessageRecord) error {
	return a.printRecord(messageHeading+messageDetails, messageRow(m), messageFields(m))
}

// stateStopped is the value of --state that lists the stopped messages, whatever their state.
const stateStopped = "stopped"

const keyListUsage = "print only keys and versions, in the format that --keys-from reads"

var inboxListCommand = &command{
	name: "inbox list", args: "CONSUMER", summary: "List a consumer's messages in one state (default uncertain), oldest first.", minArgs: 1, maxArgs: 1,
	details: "-o table adds columns, and -o json has every field.",
	examples: "kvclient inbox list debits -o table\nkvclient inbox list debits --state in_progress --older-than 1h\n" +
		"kvclient inbox list debits --state released --error timeout\n",
	prepare: func(fs *pflag.FlagSet) runner {
		var l messageListFlags
		fs.StringVar(&l.state, "state", string(client.MessageUncertain), "message state: "+strings.Join(messageStates(), ", ")+
			"; released means waiting for another attempt")
		cli.Enum(fs, "state", messageStates()...)
		fs.BoolVar(&l.keyList, "key-list", false, keyListUsage)
		fs.StringVar(&l.idempotencyKey, "idempotency-key", "", "only the middleware's requests whose caller sent this `key`")
		l.filters.define(fs, "entered the state")
		return withListFlags(l.run)(fs)
	},
}

type messageListFlags struct {
	state, idempotencyKey string
	keyList               bool
	filters               filterFlags
}

func (l *messageListFlags) run(ctx context.Context, a *app, args []string, options []client.ReadOption) error {
	filter, err := l.filters.parse()
	if err := cmp.Or(err, requireValues(l.filters.fs, "idempotency-key")); err != nil {
		return err
	}
	if l.idempotencyKey != "" && l.filters.fs.Changed("limit") { // The limit would apply before the search.
		return usagef("--idempotency-key cannot be combined with --limit")
	}
	if l.state == stateStopped && filter != (client.InboxFilter{}) {
		return usagef("--state stopped cannot be combined with filters")
	}
	return a.withInbox(ctx, args, func(ctx context.Context, x client.Inbox) error {
		a.hintIfUnknown(ctx, x, args[0], options...)
		all := x.Stopped(ctx, args[0], options...)
		if l.state != stateStopped {
			all = x.FindMessages(ctx, args[0], client.MessageState(l.state), filter, options...)
		}
		if l.idempotencyKey != "" {
			all = sentWithKey(all, l.idempotencyKey)
		}
		all = ifEmpty(all, func() { l.explainEmpty(a) })
		if l.keyList {
			return printKeyList(a, all, func(m *client.MessageRecord) client.MessageRef {
				return client.MessageRef{Key: m.Key, Version: m.Version}
			})
		}
		heading, row := listColumns(a, messageHeading, messageTable, messageDetails, messageRow)
		return printRecords(a, "messages", heading, all, row, messageFields)
	})
}

// explainEmpty omits the states after --state or --older-than, so that a scheduled check is silent.
func (l *messageListFlags) explainEmpty(a *app) {
	a.hintIfPattern(l.filters.filter.KeyPrefix)
	if l.idempotencyKey != "" || (!l.filters.fs.Changed("state") && !l.filters.fs.Changed("older-than")) {
		a.hint("only state %s was searched; --state selects one of %s", l.state, strings.Join(messageStates(), ", "))
	}
}

func messageStates() (names []string) {
	for _, s := range client.MessageStates() {
		names = append(names, string(s))
	}
	return append(names, stateStopped)
}

// Column headings for a message. Lists show the columns in messageHeading, and as a table also
// those in messageTable.
const (
	messageHeading = "KEY STATE AGE ATTEMPTS CORRELATION-ID DOWNSTREAM-KEY"
	messageDetails = " KNOWN LEASE FENCE FINGERPRINT ENTITY SEQUENCE RESULT FAILURES MAYBE-SENT LAST-ERROR" +
		" SINCE CREATED-AT LOST-GRANTS CRASHES STOPPED STOPPED-AT STOP-REASON VERSION COMPARE-FAILED"
	messageTable = " SINCE FAILURES LOST-GRANTS CRASHES STOPPED LAST-ERROR"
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
		formatTime(m.Since), formatTime(m.CreatedAt), number(m.LostGrants), number(m.Crashes),
		strconv.FormatBool(m.Stopped), formatTime(m.StoppedAt), optionalText(m.StopReason), optionalText(m.Version),
		strconv.FormatBool(m.CompareFailed),
	}
}

func messageFields(m *client.MessageRecord) fields {
	f := fields{
		"state": m.State, "age_ms": m.Age.Milliseconds(), "known_ms": m.Known.Milliseconds(), "lease_ms": m.Lease.Milliseconds(),
		"attempts": m.Attempts, "fence": m.Fence, "external": m.External, "downstream_key": m.DownstreamKey,
		"correlation_id": m.CorrelationID, "fingerprint": hex.EncodeToString(m.Fingerprint), "sequence": m.Sequence, "result_gone": m.ResultGone,
		"failures": m.Failures, "last_error": m.LastError, "maybe_sent": m.MaybeSent,
	}
	if m.Stopped {
		f["stopped"], f["stop_reason"] = true, m.StopReason
	}
	if m.CompareFailed {
		f["compare_failed"] = true
	}
	if m.LostGrants > 0 {
		f["lost_grants"], f["crashes"] = m.LostGrants, m.Crashes
	}
	if m.Version != "" {
		f["version"] = m.Version
	}
	f.time("since", m.Since)
	f.time("created_at", m.CreatedAt)
	f.time("stopped_at", m.StoppedAt)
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

// formatTime formats a time for display, in UTC. The zero time means unknown.
func formatTime(t time.Time) string {
	if t.IsZero() {
		return emptyPlaceholder
	}
	return t.UTC().Format(time.RFC3339)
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
			const heading = "RECORDS IN-PROGRESS COMPLETED RELEASED UNCERTAIN STALE DEAD DEAD-LETTERS CONSUMERS ENTITIES BYTES STOPPED"
			counts := []uint64{s.GetRecords(), s.GetInProgress(), s.GetCompleted(), s.GetReleased(), s.GetUncertain(), s.GetStale(), s.GetDead(),
				s.GetDeadLetters(), s.GetConsumers(), s.GetEntities(), s.GetBytes(), s.GetStopped()}
			f, row := fields{}, []string{}
			for i, name := range strings.Fields(heading) {
				f[strings.ToLower(strings.ReplaceAll(name, "-", "_"))] = counts[i]
				row = append(row, strconv.FormatUint(counts[i], 10))
			}
			return a.printRecord(heading, row, f)
		})
	}),
}
