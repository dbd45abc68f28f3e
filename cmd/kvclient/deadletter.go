package main

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
)

var inboxDeadLettersCommand = &command{
	name: "inbox dead-letters", args: "CONSUMER", summary: "List a consumer's dead letters.", minArgs: 1, maxArgs: 1,
	details:  "With -o table, LAST is the time since the latest occurrence, and TEXT explains the reason.",
	examples: "kvclient inbox dead-letters debits -o table\nkvclient inbox dead-letters debits --error timeout --since 2h\n",
	prepare: func(fs *pflag.FlagSet) runner {
		var filters filterFlags
		filters.defineForLetters(fs)
		keyList := fs.Bool("key-list", false, keyListUsage)
		return withListFlags(func(ctx context.Context, a *app, args []string, options []client.ReadOption) error {
			filter, err := filters.parse()
			if err != nil {
				return err
			}
			return a.withInbox(ctx, args, func(ctx context.Context, x client.Inbox) error {
				a.hintIfUnknown(ctx, x, args[0], options...)
				all := x.FindDeadLetters(ctx, args[0], filter, options...)
				return a.printLetters(ifEmpty(all, func() { a.hintIfPattern(filter.KeyPrefix) }), *keyList)
			})
		})(fs)
	},
}

func (a *app) printLetters(all iter.Seq2[client.DeadLetter, error], keyList bool) error {
	if keyList {
		return printKeyList(a, all, func(d *client.DeadLetter) client.MessageRef { return client.MessageRef{Key: d.Key, Version: d.Version} })
	}
	heading, row := listColumns(a, letterHeading, letterTable, letterDetails, letterRow)
	return printRecords(a, "dead_letters", heading, all, row, func(d *client.DeadLetter) fields { return letterFields(d, false) })
}

// Column headings for a dead letter. Lists show the columns in letterHeading, and as a table also
// those in letterTable.
const (
	letterHeading = "KEY FINGERPRINT REASON COUNT LAST CORRELATION-ID REDRIVEN-AS TEXT"
	letterDetails = " FIRST ORIGINAL PAYLOAD-BYTES PAYLOAD RETRIED FIRST-AT LAST-AT DOWNSTREAM-KEY REPLACED-BY NEVER-SENT VERSION"
	letterTable   = " LAST-AT RETRIED DOWNSTREAM-KEY"
)

func letterRow(d *client.DeadLetter) []string {
	return []string{
		quoted(d.Key), optionalText(hex.EncodeToString(d.Fingerprint)), d.Reason, number(d.Count), formatAge(d.Last), optionalText(d.CorrelationID), optionalText(d.RedrivenAs),
		optionalText(d.Text), formatAge(d.First), optionalText(hex.EncodeToString(d.Original)), number(d.PayloadBytes), optionalText(string(d.Payload)),
		strconv.FormatBool(d.Retried), formatTime(d.FirstAt), formatTime(d.LastAt), optionalText(d.DownstreamKey),
		optionalText(hex.EncodeToString(d.ReplacedBy)), strconv.FormatBool(d.NeverSent), optionalText(d.Version),
	}
}

func letterFields(d *client.DeadLetter, withPayload bool) fields {
	f := fields{
		"fingerprint": hex.EncodeToString(d.Fingerprint), "original_fingerprint": hex.EncodeToString(d.Original), "reason": d.Reason, "text": d.Text,
		"correlation_id": d.CorrelationID, "count": d.Count, "first_ms": d.First.Milliseconds(), "last_ms": d.Last.Milliseconds(), "payload_bytes": d.PayloadBytes,
		"retried": d.Retried, "downstream_key": d.DownstreamKey,
	}
	if len(d.ReplacedBy) > 0 {
		f["replaced_by"] = hex.EncodeToString(d.ReplacedBy)
	}
	if d.NeverSent {
		f["never_sent"] = true
	}
	if d.Version != "" {
		f["version"] = d.Version
	}
	f.time("first_at", d.FirstAt)
	f.time("last_at", d.LastAt)
	f.bytes("key", []byte(d.Key))
	f.bytes("redriven_as", []byte(d.RedrivenAs))
	if withPayload {
		f.bytes("payload", d.Payload)
	}
	return f
}

// letterFlag implements --fingerprint, which selects one of a message's dead letters, and for a
// verdict also --if-version.
type letterFlag struct {
	fingerprint string
	version     versionFlag
	fs          *pflag.FlagSet
	// Each function in prefer narrows the selection to the dead letters that it accepts, if any.
	prefer []func(*client.DeadLetter) bool
	// siblings holds all dead letters of the key, once withLetter has read them.
	siblings []client.DeadLetter
}

func (l *letterFlag) define(fs *pflag.FlagSet) {
	l.fs = fs
	fs.StringVar(&l.fingerprint, "fingerprint", "", "fingerprint in `hex`, to select one of several dead letters with this key")
}

func (l *letterFlag) defineForVerdict(fs *pflag.FlagSet) {
	l.define(fs)
	l.version.define(fs)
}

// withLetter calls f with the dead letter selected by the CONSUMER and KEY arguments and by the
// flags. The verdicts of the Inbox that f receives are conditional on --if-version.
func (l *letterFlag) withLetter(ctx context.Context, a *app, args []string, options []client.ReadOption, f func(context.Context, client.Inbox, client.DeadLetter) error) error {
	fingerprint, err := hex.DecodeString(l.fingerprint)
	if err != nil {
		return usagef("--fingerprint is %q, must be hexadecimal", l.fingerprint)
	}
	if err := requireValues(l.fs, "if-version"); err != nil {
		return err
	}
	return a.withInbox(ctx, args, func(ctx context.Context, x client.Inbox) error {
		var found []client.DeadLetter
		l.siblings = nil
		for d, err := range x.DeadLettersOf(ctx, args[0], args[1], options...) {
			if err != nil {
				return err
			}
			if l.siblings = append(l.siblings, d); !l.fs.Changed("fingerprint") || bytes.Equal(d.Fingerprint, fingerprint) {
				found = append(found, d)
			}
		}
		found = preferred(found, func(d *client.DeadLetter) bool { return d.Version == l.version.version })
		for _, prefer := range l.prefer {
			found = preferred(found, prefer)
		}
		d, err := singleLetter(found)
		if err != nil {
			return err
		}
		return f(ctx, l.version.apply(x), d)
	})
}

// preferred returns the dead letters that match, or all of them if none does.
func preferred(found []client.DeadLetter, match func(*client.DeadLetter) bool) []client.DeadLetter {
	matching := slices.DeleteFunc(slices.Clone(found), func(d client.DeadLetter) bool { return !match(&d) })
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
	return client.DeadLetter{}, usagef("this key has several dead letters; select one with --fingerprint: %s", fingerprints(found))
}

func fingerprints(letters []client.DeadLetter) string {
	var names []string
	for _, d := range letters {
		names = append(names, fmt.Sprintf("%q (%s)", hex.EncodeToString(d.Fingerprint), d.Reason))
	}
	return strings.Join(names, ", ")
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

var inboxRedriveCommand = &command{
	name: "inbox redrive", args: "CONSUMER KEY", minArgs: 2, maxArgs: 2,
	summary:  "Assign a new message key to a dead letter and print its payload.",
	details:  "Publish the payload under the new key yourself. Rerunning the command prints the same payload.",
	examples: "kvclient inbox redrive debits order-9527 --as order-9527/2 | your-producer --key order-9527/2\n",
	prepare: func(fs *pflag.FlagSet) runner {
		var l letterFlag
		l.defineForVerdict(fs)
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
