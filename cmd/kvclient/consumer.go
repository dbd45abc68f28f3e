package main

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
)

var inboxConsumersCommand = &command{
	name: "inbox consumers", summary: "List consumers with their retention settings, pauses and message counts.",
	details: "The counts need -o table or -o json. Plain output reports paused consumers on standard error.",
	prepare: withListFlags(func(ctx context.Context, a *app, args []string, options []client.ReadOption) error {
		return a.withInbox(ctx, args, func(ctx context.Context, x client.Inbox) error {
			return a.listConsumers(ctx, x, options)
		})
	}),
}

// Scripts parse the plain output of the consumer list, so that output must have exactly the columns
// in retentionHeading.
const (
	retentionHeading = "NAME DECLARED RETENTION RESULT-RETENTION REDELIVERY-HORIZON ENTITY-RETENTION"
	consumerHeading  = retentionHeading + " PAUSED RECORDS IN-PROGRESS RELEASED UNCERTAIN STOPPED DEAD-LETTERS BYTES"
)

func (a *app) listConsumers(ctx context.Context, x client.Inbox, options []client.ReadOption) error {
	allPaused, err := x.AllPaused(ctx, options...)
	if err != nil {
		return err
	}
	if allPaused {
		a.hint("all consumers are paused unless resumed individually; see 'kvclient help inbox resume'")
	}
	heading, row := consumerHeading, consumerRow
	if a.output != "table" {
		heading, row = retentionHeading, func(c *client.ConsumerSettings) []string {
			if c.Paused && !allPaused {
				a.hint("consumer %s is paused", quoted(c.Name))
			}
			return consumerRow(c)
		}
	}
	return printRecords(a, "consumers", heading, x.Consumers(ctx, options...), row, consumerFields)
}

// hintIfUnknown prints a hint if the consumer does not exist, because a command with a misspelled
// name would otherwise succeed silently. It ignores other errors, which the command's own request
// will report.
func (a *app) hintIfUnknown(ctx context.Context, x client.Inbox, name string, options ...client.ReadOption) {
	if _, err := x.Consumer(ctx, name, options...); errors.Is(err, client.ErrNotFound) {
		a.hint("consumer %s is not declared and has no messages; check the name with 'kvclient inbox consumers'", quoted(name))
	}
}

func consumerRow(c *client.ConsumerSettings) []string {
	row := []string{quoted(c.Name), strconv.FormatBool(c.Declared), c.Retention.String(), c.ResultRetention.String(),
		c.RedeliveryHorizon.String(), c.EntityRetention.String(), strconv.FormatBool(c.Paused)}
	n := c.Counts
	for _, count := range []uint64{n.Records, n.InProgress, n.Released, n.Uncertain, n.Stopped, n.DeadLetters, n.Bytes} {
		row = append(row, number(count))
	}
	return row
}

func consumerFields(c *client.ConsumerSettings) fields {
	f := fields{"declared": c.Declared, "retention_ms": c.Retention.Milliseconds(), "result_retention_ms": c.ResultRetention.Milliseconds(),
		"redelivery_horizon_ms": c.RedeliveryHorizon.Milliseconds(), "entity_retention_ms": c.EntityRetention.Milliseconds(),
		"paused": c.Paused}
	n := c.Counts
	f["counts"] = fields{"records": n.Records, "bytes": n.Bytes, "in_progress": n.InProgress, "released": n.Released,
		"uncertain": n.Uncertain, "stopped": n.Stopped, "dead_letters": n.DeadLetters}
	f.bytes("name", []byte(c.Name))
	return f
}

var inboxConsumerCommand = &command{
	name: "inbox consumer", args: "NAME", summary: "Show or change a consumer's retention settings.", minArgs: 1, maxArgs: 1,
	examples: "kvclient inbox consumer debits\nkvclient inbox consumer debits --retention 30d --redelivery-horizon 14d\nkvclient inbox consumer debits --default\n",
	prepare: func(fs *pflag.FlagSet) runner {
		var s retentionFlags
		s.define(fs)
		return func(ctx context.Context, a *app, args []string) error {
			declares, err := s.check()
			switch {
			case err != nil:
				return err
			case s.reset || declares:
				if err := requireNames(args); err != nil {
					return err
				}
				return a.withClient(ctx, func(ctx context.Context, c *client.Client) error { return s.change(ctx, a, c, args[0]) })
			}
			return a.consumer(ctx, args)
		}
	},
}

func (a *app) consumer(ctx context.Context, args []string) error {
	return a.withInbox(ctx, args, func(ctx context.Context, x client.Inbox) error {
		c, err := x.Consumer(ctx, args[0])
		if err != nil {
			return err
		}
		return a.printRecord(consumerHeading, consumerRow(&c), consumerFields(&c))
	})
}

// retentionFlags holds the retention periods to declare for a consumer. A period whose flag is
// omitted keeps its current value.
type retentionFlags struct {
	given client.Spans
	reset bool
	yes   bool
	set   func(flag string) bool
}

// retentionFlag describes one retention flag and the corresponding field of client.Spans.
type retentionFlag struct {
	name, usage string
	of          func(*client.Spans) *time.Duration
}

var retentionFlagSpecs = []retentionFlag{
	{"retention", "how long a completed message is deduplicated; 0 for the cluster default", func(s *client.Spans) *time.Duration { return &s.Retention }},
	{"result-retention", "how long a message's result is retained; 0 to follow --retention", func(s *client.Spans) *time.Duration { return &s.ResultRetention }},
	{"redelivery-horizon", "the broker's maximum redelivery delay; omit to keep it; 0 lowers it to 1ms; --default clears it", func(s *client.Spans) *time.Duration { return &s.RedeliveryHorizon }},
	{"entity-retention", "how long an entity's last sequence number is retained; 0 to follow --retention", func(s *client.Spans) *time.Duration { return &s.EntityRetention }},
}

func (s *retentionFlags) define(fs *pflag.FlagSet) {
	s.set = fs.Changed
	for _, f := range retentionFlagSpecs {
		fs.DurationVar(f.of(&s.given), f.name, 0, f.usage)
	}
	fs.BoolVar(&s.reset, "default", false, "reset the consumer to the cluster defaults")
	fs.BoolVar(&s.yes, "yes", false, yesToCutUsage)
}

// check validates the flags and reports whether any retention flag was given.
func (s *retentionFlags) check() (declares bool, err error) {
	for _, f := range retentionFlagSpecs {
		if d := *f.of(&s.given); d < 0 {
			return false, usagef("--%s is %v, must not be negative", f.name, d)
		}
		declares = declares || s.set(f.name)
	}
	if declares && s.reset {
		return false, usagef("--default cannot be combined with retention or horizon flags")
	}
	return declares, nil
}

// change describes the new periods, and then declares or resets the consumer.
func (s *retentionFlags) change(ctx context.Context, a *app, c *client.Client, name string) error {
	current, err := c.Inbox().Consumer(ctx, name)
	if errors.Is(err, client.ErrNotFound) {
		a.hint("consumer %s is new; if you meant an existing one, see 'kvclient inbox consumers'", quoted(name))
	} else if err != nil {
		return err
	}
	var next client.Spans
	if !s.reset {
		next = s.applyTo(current)
	}
	// A flag of 0 asks for the default, but the server would treat 0 as omitted, and keep a longer period.
	if next.Retention == 0 {
		next.Retention = durationSetting(ctx, c, defaultRetentionSetting)
	}
	if next.Retention == 0 && s.set("retention") {
		a.hint("cannot read the cluster's default, so a longer retention may be kept; pass a duration or --default")
	}
	next.EntityRetention = cmp.Or(next.EntityRetention, next.Retention)
	if err := a.announce(ctx, consumerChanges(name, current, next), s.yes); err != nil {
		return err
	}
	meta, err := s.send(ctx, c.Inbox(), name, next)
	if err != nil {
		return err
	}
	return a.printResult("OK\n", fields{}, meta)
}

func (s *retentionFlags) send(ctx context.Context, x client.Inbox, name string, next client.Spans) (client.Meta, error) {
	if s.reset {
		return x.ResetConsumer(ctx, name)
	}
	meta, err := x.DeclareConsumer(ctx, name, next)
	if e, ok := errors.AsType[*client.Error](err); ok && e.Code == "RETENTION_TOO_SHORT" {
		e.Message = "--retention and --entity-retention must exceed the redelivery horizon of " + ms(e.Limit)
	}
	return meta, err
}

// applyTo returns the consumer's current retention periods, overridden by the flags that were set.
// It keeps the current periods even if the consumer is undeclared, because the cluster default may
// have been shortened in the meantime. If the result or entity retention equals the main retention,
// it continues to follow the main retention.
func (s *retentionFlags) applyTo(current client.ConsumerSettings) client.Spans {
	next := current.Spans
	for _, follower := range []*time.Duration{&next.ResultRetention, &next.EntityRetention} {
		if *follower == next.Retention {
			*follower = 0
		}
	}
	for _, f := range retentionFlagSpecs {
		if s.set(f.name) {
			*f.of(&next) = *f.of(&s.given)
		}
	}
	if current.RedeliveryHorizon > 0 { // the server treats 0 as omitted
		next.RedeliveryHorizon = max(next.RedeliveryHorizon, time.Millisecond)
	}
	return next
}
