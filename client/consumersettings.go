package client

import (
	"cmp"
	"context"
	"iter"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Spans holds a consumer's retention periods, in cluster time, rounded up to milliseconds.
type Spans struct {
	// Retention is how long a completed message is deduplicated. A later redelivery is processed
	// again. 0 means the longer of the consumer's current retention and the cluster's default.
	Retention time.Duration
	// ResultRetention is how long the result is stored. It must not exceed Retention. 0 means the
	// same as Retention.
	ResultRetention time.Duration
	// RedeliveryHorizon is the queue's maximum redelivery delay. Retention and EntityRetention must
	// exceed it. A value of 0 keeps any previously declared horizon; use [Inbox.ResetConsumer] to
	// clear it.
	RedeliveryHorizon time.Duration
	// EntityRetention is how long an entity's last sequence number is stored. 0 means the same as
	// Retention, but keeps a longer period that was declared separately.
	EntityRetention time.Duration
}

// ConsumerSettings holds the effective settings of a consumer.
type ConsumerSettings struct {
	Name string
	Spans
	// Declared reports whether the retention periods were set explicitly, rather than taken from
	// the cluster's defaults.
	Declared bool
	// Paused reports whether the consumer is paused, individually or by [Inbox.PauseAll].
	Paused bool
	// Counts holds the consumer's totals at the time of the read.
	Counts ConsumerCounts
}

// ConsumerCounts holds the totals of one consumer.
type ConsumerCounts struct {
	// Records and Bytes are the usage of the consumer's quotas.
	Records, Bytes uint64
	// InProgress, Released and Uncertain count the unfinished messages by state.
	InProgress, Released, Uncertain uint64
	Stopped, DeadLetters            uint64
}

// DeclareConsumer sets the retention periods of a consumer, with immediate effect on existing
// records. It returns [ErrInvalid] if a message could be redelivered after its record expires.
func (x Inbox) DeclareConsumer(ctx context.Context, name string, s Spans) (Meta, error) {
	retention, err1 := milliseconds("Retention", s.Retention)
	result, err2 := milliseconds("ResultRetention", s.ResultRetention)
	horizon, err3 := milliseconds("RedeliveryHorizon", s.RedeliveryHorizon)
	entity, err4 := milliseconds("EntityRetention", s.EntityRetention)
	if err := cmp.Or(err1, err2, err3, err4); err != nil {
		return Meta{}, invalidField("set consumer", err.Error())
	}
	return x.setConsumer(ctx, name, &kvoncev1.Spans{RetentionMs: retention, ResultRetentionMs: result, RedeliveryHorizonMs: horizon, EntityRetentionMs: entity})
}

// ResetConsumer restores the cluster's default retention periods for a consumer.
func (x Inbox) ResetConsumer(ctx context.Context, name string) (Meta, error) {
	return x.setConsumer(ctx, name, nil)
}

func (x Inbox) setConsumer(ctx context.Context, name string, s *kvoncev1.Spans) (Meta, error) {
	return x.change(ctx, "set consumer", &kvoncev1.InboxCall{Consumer: []byte(name),
		Kind: &kvoncev1.InboxCall_SetConsumer{SetConsumer: &kvoncev1.SetConsumer{Spans: s}}})
}

// Consumer returns a consumer's settings. It returns [ErrNotFound] if the consumer has no
// declaration and no messages; such a consumer uses the cluster's defaults.
func (x Inbox) Consumer(ctx context.Context, name string, options ...ReadOption) (ConsumerSettings, error) {
	r, err := x.query(ctx, "consumer", options, consumersQuery(name, &kvoncev1.ListConsumers{Only: true}))
	if err != nil {
		return ConsumerSettings{}, err
	}
	found := r.GetRead().GetInbox().GetConsumers()
	if len(found) == 0 {
		return ConsumerSettings{}, notFound("consumer", "consumer not found")
	}
	return consumerSettingsOf(found[0], 0), nil
}

// Consumers iterates over the consumers in name order. It reads in pages and stops after an error.
func (x Inbox) Consumers(ctx context.Context, options ...ReadOption) iter.Seq2[ConsumerSettings, error] {
	return listing[*kvoncev1.Consumer, ConsumerSettings]{
		op: "consumers", elements: (*kvoncev1.InboxView).GetConsumers, convert: consumerSettingsOf,
		after: func(last *kvoncev1.Consumer, limit uint64) *kvoncev1.InboxRead {
			return consumersQuery(string(last.GetName()), &kvoncev1.ListConsumers{Limit: limit})
		},
	}.read(ctx, x, options)
}

func consumersQuery(name string, filter *kvoncev1.ListConsumers) *kvoncev1.InboxRead {
	return &kvoncev1.InboxRead{Consumer: []byte(name), Kind: &kvoncev1.InboxRead_Consumers{Consumers: filter}}
}

func consumerSettingsOf(c *kvoncev1.Consumer, _ uint64) ConsumerSettings {
	s, n := c.GetSpans(), c.GetCounts()
	counts := ConsumerCounts{Records: n.GetRecords(), Bytes: n.GetBytes(), InProgress: n.GetInProgress(),
		Released: n.GetReleased(), Uncertain: n.GetUncertain(), Stopped: n.GetStopped(), DeadLetters: n.GetDeadLetters()}
	return ConsumerSettings{Name: string(c.GetName()), Declared: c.GetDeclared(), Paused: c.GetPaused(), Counts: counts, Spans: Spans{
		Retention: between(0, s.GetRetentionMs()), ResultRetention: between(0, s.GetResultRetentionMs()),
		RedeliveryHorizon: between(0, s.GetRedeliveryHorizonMs()), EntityRetention: between(0, s.GetEntityRetentionMs())}}
}
