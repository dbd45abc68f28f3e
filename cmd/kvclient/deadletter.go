package main

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
)

var inboxDeadLettersCommand = &command{
	name: "inbox dead-letters", args: "CONSUMER", summary: "List a consumer's dead letters.", minArgs: 1, maxArgs: 1,
	details: "With -o table, LAST is the time since the latest occurrence, and TEXT explains the reason.",
	prepare: withListFlags(func(ctx context.Context, a *app, args []string, options []client.ReadOption) error {
		return a.withInbox(ctx, args, func(ctx context.Context, x client.Inbox) error {
			a.hintIfUnknown(ctx, x, args[0], options...)
			return printRecords(a, "dead_letters", letterHeading, x.DeadLetters(ctx, args[0], options...), letterRow, func(d *client.DeadLetter) fields { return letterFields(d, false) })
		})
	}),
}

// Column headings for a dead letter. Lists show only the columns in letterHeading.
const (
	letterHeading = "KEY FINGERPRINT REASON COUNT LAST CORRELATION-ID REDRIVEN-AS TEXT"
	letterDetails = " FIRST ORIGINAL PAYLOAD-BYTES PAYLOAD RETRIED"
)

func letterRow(d *client.DeadLetter) []string {
	return []string{
		quoted(d.Key), optionalText(hex.EncodeToString(d.Fingerprint)), d.Reason, number(d.Count), formatAge(d.Last), optionalText(d.CorrelationID), optionalText(d.RedrivenAs),
		optionalText(d.Text), formatAge(d.First), optionalText(hex.EncodeToString(d.Original)), number(d.PayloadBytes), optionalText(string(d.Payload)),
		strconv.FormatBool(d.Retried),
	}
}

func letterFields(d *client.DeadLetter, withPayload bool) fields {
	f := fields{
		"fingerprint": hex.EncodeToString(d.Fingerprint), "original_fingerprint": hex.EncodeToString(d.Original), "reason": d.Reason, "text": d.Text,
		"correlation_id": d.CorrelationID, "count": d.Count, "first_ms": d.First.Milliseconds(), "last_ms": d.Last.Milliseconds(), "payload_bytes": d.PayloadBytes,
		"retried": d.Retried, "downstream_key": d.DownstreamKey,
	}
	f.bytes("key", []byte(d.Key))
	f.bytes("redriven_as", []byte(d.RedrivenAs))
	if withPayload {
		f.bytes("payload", d.Payload)
	}
	return f
}

// letterFlag implements --fingerprint, which selects one of a message's dead letters.
type letterFlag struct {
	fingerprint string
	set         func(flag string) bool
	// preferReason restricts the selection to dead letters with this reason, if any exist.
	preferReason string
}

func (l *letterFlag) define(fs *pflag.FlagSet) {
	l.set = fs.Changed
	fs.StringVar(&l.fingerprint, "fingerprint", "", "fingerprint in `hex`, to select one of several dead letters with this key")
}

// withLetter calls f with the dead letter selected by the CONSUMER and KEY arguments and by
// --fingerprint.
func (l *letterFlag) withLetter(ctx context.Context, a *app, args []string, options []client.ReadOption, f func(context.Context, client.Inbox, client.DeadLetter) error) error {
	fingerprint, err := hex.DecodeString(l.fingerprint)
	if err != nil {
		return usagef("--fingerprint is %q, must be hexadecimal", l.fingerprint)
	}
	return a.withInbox(ctx, args, func(ctx context.Context, x client.Inbox) error {
		var found []client.DeadLetter
		for d, err := range x.DeadLettersOf(ctx, args[0], args[1], options...) {
			if err != nil {
				return err
			}
			if !l.set("fingerprint") || bytes.Equal(d.Fingerprint, fingerprint) {
				found = append(found, d)
			}
		}
		d, err := singleLetter(l.preferred(found))
		if err != nil {
			return err
		}
		return f(ctx, x, d)
	})
}

func (l *letterFlag) preferred(found []client.DeadLetter) []client.DeadLetter {
	matching := slices.DeleteFunc(slices.Clone(found), func(d client.DeadLetter) bool { return d.Reason != l.preferReason })
	if len(matching) == 0 {
		return found
	}
	return matching
}

func singleLetter(found []client.DeadLetter) (client.DeadLetter, error) {
	switch len(found) {
	case 0:
		return client.DeadLetter{}, &client.Error{Op: "dead letter", Code: client.CodeNotFound, Outcome: client.NotApplied, Message: "no matching dead letter"}
	case 1:
		return found[0], nil
	}
	var names []string
	for _, d := range found {
		names = append(names, fmt.Sprintf("%q", hex.EncodeToString(d.Fingerprint)))
	}
	return client.DeadLetter{}, usagef("this key has several dead letters; select one with --fingerprint: %s", strings.Join(names, ", "))
}

var inboxDeadLetterCommand = &command{
	name: "inbox dead-letter", args: "CONSUMER KEY", summary: "Show a dead letter and its payload. Exits with 3 if not found.", minArgs: 2, maxArgs: 2,
	prepare: func(fs *pflag.FlagSet) runner {
		var l letterFlag
		l.define(fs)
		return withReadFlags(func(ctx context.Context, a *app, args []string, options []client.ReadOption) error {
			return l.withLetter(ctx, a, args, options, func(_ context.Context, _ client.Inbox, d client.DeadLetter) error {
				return a.printRecord(letterHeading+letterDetails, letterRow(&d), letterFields(&d, true))
			})
		})(fs)
	},
}

var inboxRetryCommand = &command{
	name: "inbox retry", args: "CONSUMER KEY", minArgs: 2, maxArgs: 2,
	summary: "Readmit a rejected message under its original key.",
	details: "This does not deliver the message: move it back from the broker's dead-letter queue afterwards.\n" +
		"Exits with 3 if there is no dead letter, and with 4 if it was redriven or its reason is not rejected.",
	examples: "kvclient inbox retry payments order-9527\n",
	prepare: func(fs *pflag.FlagSet) runner {
		l := letterFlag{preferReason: "rejected"}
		l.define(fs)
		return func(ctx context.Context, a *app, args []string) error {
			return l.withLetter(ctx, a, args, nil, func(ctx context.Context, x client.Inbox, d client.DeadLetter) error {
				m, err := x.Retry(ctx, d)
				if err != nil {
					return err
				}
				a.hint("the key is readmitted; the broker must now redeliver the message")
				return a.printResult("OK\n", fields{}, m)
			})
		}
	},
}

var inboxRedriveCommand = &command{
	name: "inbox redrive", args: "CONSUMER KEY", minArgs: 2, maxArgs: 2,
	summary:  "Assign a new message key to a dead letter and print its payload.",
	details:  "Publish the payload under the new key yourself. Rerunning the command prints the same payload.",
	examples: "kvclient inbox redrive payments order-9527 --as order-9527/2 | your-producer --key order-9527/2\n",
	prepare: func(fs *pflag.FlagSet) runner {
		var l letterFlag
		l.define(fs)
		as := fs.String("as", "", "new, unused message `key` for the redriven message (required)")
		request := fs.String("request-key", "kvclient", "idempotency `key` of this redrive; a second redrive with a different --request-key fails")
		return func(ctx context.Context, a *app, args []string) error {
			if *as == "" {
				return usagef("--as is missing: a dead letter needs a new message key")
			}
			return l.withLetter(ctx, a, args, nil, func(ctx context.Context, x client.Inbox, d client.DeadLetter) error {
				r, err := x.Redrive(ctx, d, *as, *request)
				if err != nil {
					return err
				}
				return a.printPayload(r)
			})
		}
	},
}

// printPayload prints the payload of a redriven message. A truncated or missing payload is printed
// only in JSON output, which includes the original size. In other formats, a program reading from a
// pipe would mistake the output for the complete message.
func (a *app) printPayload(r client.Redriven) error {
	f := fields{"payload_bytes": r.PayloadBytes}
	f.bytes("payload", r.Payload)
	switch stored := uint64(len(r.Payload)); {
	case a.output == "json":
	case r.PayloadBytes == 0:
		return failure("redrive", "PAYLOAD_GONE", client.Applied, "no payload was stored; get the message from its producer and send it under the new key")
	case stored < r.PayloadBytes:
		return failure("redrive", "PAYLOAD_CUT", client.Applied, "only the first %d of %d bytes were stored; get the message from its producer", stored, r.PayloadBytes)
	}
	return a.printResult(a.formatValue(r.Payload), f, r.Meta)
}

var inboxDiscardCommand = &command{
	name: "inbox discard", args: "CONSUMER KEY", summary: "Delete a dead letter. Exits with 3 if not found.", minArgs: 2, maxArgs: 2,
	prepare: func(fs *pflag.FlagSet) runner {
		var l letterFlag
		l.define(fs)
		return func(ctx context.Context, a *app, args []string) error {
			return l.withLetter(ctx, a, args, nil, func(ctx context.Context, x client.Inbox, d client.DeadLetter) error {
				m, err := x.Discard(ctx, d)
				if err != nil {
					return err
				}
				return a.printResult("OK\n", fields{}, m)
			})
		}
	},
}
