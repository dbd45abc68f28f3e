package main

import (
	"cmp"
	"context"
	"slices"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
)

const bulkDetails = "When it acts on many messages, the command prints those that it skips, and is safe to interrupt and repeat.\n" +
	"It exits with 4 if a message changed meanwhile or a listed key was skipped, or with 3 if\n" +
	"the only problem is that some listed keys were not found."

// bulkFlags holds the flags with which a verdict selects many messages instead of one KEY.
type bulkFlags struct {
	fs       *pflag.FlagSet
	filters  *filterFlags // nil if the command takes only a key list
	keysFrom string
	all      bool
	dryRun   bool
}

func (b *bulkFlags) define(fs *pflag.FlagSet) {
	b.fs = fs
	fs.StringVar(&b.keysFrom, "keys-from", "", "act on the keys in this `file`, or - for standard input: "+
		"one per line, optionally followed by a tab and the expected version")
	fs.BoolVar(&b.dryRun, "dry-run", false, "print what a command for many messages would do, and change nothing")
}

func (b *bulkFlags) defineForLetters(fs *pflag.FlagSet) {
	b.define(fs)
	b.filters = &filterFlags{}
	b.filters.defineForLetters(fs)
	fs.BoolVar(&b.all, "all", false, "act on all of the consumer's dead letters")
}

// selection describes the messages that a verdict applies to. If many is false, that is the KEY
// argument. Otherwise it is the keys, or the filter if there are none.
type selection struct {
	many   bool
	keys   []client.MessageRef
	filter client.InboxFilter
}

// singleFlags lists the flags that apply only together with a KEY.
var singleFlags = []string{"fingerprint", "if-version", "corrected", "corrected-body", "corrected-fingerprint"}

// selection requires exactly one way to select messages. In particular, a missing KEY, such as an
// unset shell variable, never selects all of them.
func (b *bulkFlags) selection(a *app, args []string) (s selection, err error) {
	ways := "a KEY or --keys-from"
	if b.filters != nil {
		ways = "a KEY, --keys-from, or --all or filters"
		s.filter, err = b.filters.parse()
	}
	if err := cmp.Or(err, requireValues(b.fs, "keys-from"), requireNames(args)); err != nil {
		return s, err
	}
	s.many = len(args) == 1
	single := slices.IndexFunc(singleFlags, b.fs.Changed)
	switch {
	case !s.many && s.filter != client.InboxFilter{}:
		return s, usagef("%s was read as a KEY, which cannot be combined with filters; quote a value with spaces",
			quoted(args[1]))
	case countTrue(!s.many, b.keysFrom != "", b.all || s.filter != client.InboxFilter{}) != 1:
		return s, usagef("specify exactly one of %s", ways)
	case s.many && single >= 0:
		return s, usagef("--%s requires a KEY", singleFlags[single])
	case !s.many && b.dryRun:
		return s, usagef("--dry-run cannot be combined with a KEY")
	case b.keysFrom != "":
		s.keys, err = a.readKeyList(b.keysFrom)
	}
	return s, err
}

func countTrue(conditions ...bool) (n int) {
	for _, c := range conditions {
		if c {
			n++
		}
	}
	return n
}

type bulkCall func(context.Context, client.Inbox, client.BulkOptions) (client.BulkSummary, error)

// run runs a bulk operation and reports its result. The verb is the past participle of the verdict.
func (b *bulkFlags) run(ctx context.Context, a *app, consumer, verb string, s selection, call bulkCall) error {
	report := newBulkReport(a, verb, b.dryRun, len(s.keys))
	// The client gets the cluster's default TTL, so that withClient never starts over.
	err := a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		a.hintIfUnknown(ctx, c.Inbox(), consumer)
		summary, err := call(ctx, c.Inbox(), client.BulkOptions{DryRun: b.dryRun, Report: report.item, OnPage: a.watchdog.Renew})
		return cmp.Or(report.finish(&summary, err), a.outputErr())
	}, client.WithTTL(0))
	if err != nil && ctx.Err() != nil && exitCode(err) != exitUnknown {
		return &exitError{code: exitInterrupted,
			error: failure("", "INTERRUPTED", client.NotApplied, "interrupted before the remaining messages")}
	}
	return err
}
