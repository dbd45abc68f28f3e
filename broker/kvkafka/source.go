// Package kvkafka connects [client.Consumer.Run] to a Kafka consumer group, using franz-go.
//
// Records with the same partition and record key are handled in order, and all others concurrently.
// An offset is committed only when every earlier record is applied or in the dead-letter topic.
package kvkafka

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client"
)

// Config configures a [Source]. Every field except Prepare is required.
type Config struct {
	// Client must be created with [ClientOptions]. It can be used for only one call of Run, because
	// franz-go cannot rejoin a group that it has left. You can use the client to produce records,
	// but you must not poll or commit with it. Close it after Run returns.
	Client *kgo.Client
	// Topics are the topics to consume.
	Topics []string
	// Key returns a record's business key. If Key fails, the record is dead-lettered. Key and
	// Prepare must not modify the record.
	Key func(*kgo.Record) (string, error)
	// Prepare sets other fields of the message, such as Fingerprint, Entity and Sequence.
	Prepare func(*kgo.Record, *client.Message) error
	// DeadLetterTopic receives the records that cannot be applied. It must not be compacted.
	DeadLetterTopic string
}

// Source is a [client.Source] for a Kafka consumer group.
type Source struct {
	config      Config
	logger      *slog.Logger
	member      *member
	deadLetters *deadLetters
}

var _ client.Source = (*Source)(nil)

// NewSource returns a source for [client.Consumer.Run]. The config is not validated until Run opens
// the source.
func NewSource(config Config) *Source { return &Source{config: config} }

// Open validates the client and the topics, and starts joining the group.
func (s *Source) Open(ctx context.Context, run client.SourceConfig) error {
	return adapter.OpenError("kvkafka", s.open(ctx, run))
}

func (s *Source) open(ctx context.Context, run client.SourceConfig) error {
	logger := cmp.Or(run.Logger, slog.Default())
	if err := s.config.validate(ctx, logger); err != nil {
		return err
	}
	kafka := s.config.Client
	member := memberOf(kafka)
	if !member.source.CompareAndSwap(nil, s) {
		return errClientUsed
	}
	s.logger, s.member = logger, member
	s.deadLetters = newDeadLetters(kafka, s.config.DeadLetterTopic, run.Consumer)
	kafka.AddConsumeTopics(s.config.Topics...)
	return nil
}

// Receive waits for records and returns at most limit of them.
func (s *Source) Receive(ctx context.Context, limit int) ([]client.Envelope, error) {
	fetches := s.config.Client.PollRecords(ctx, limit)
	var deliveries []*delivery
	for record := range fetches.RecordsAll() {
		position := s.member.track(record)
		if record.Attrs.IsControl() {
			s.member.settle(s.config.Client, position)
		} else {
			deliveries = append(deliveries, &delivery{source: s, record: cloneRecord(record), position: position})
		}
	}
	// Rebalances were blocked until here, so each record is tied to the assignment that fetched it.
	s.config.Client.AllowRebalance()
	if err := s.fetchError(ctx, fetches); err != nil {
		return nil, err
	}
	envelopes := make([]client.Envelope, len(deliveries))
	for i, d := range deliveries {
		envelopes[i] = d.envelope()
	}
	return envelopes, nil
}

// Close commits the settled offsets and leaves the group. It does not close the client.
func (s *Source) Close(ctx context.Context) error {
	if s.member == nil {
		return nil
	}
	// Leaving the group revokes every partition, and the member.revoked callback then commits the
	// offsets.
	if err := s.config.Client.LeaveGroupContext(ctx); err != nil {
		return fmt.Errorf("kvkafka: leave the group (uncommitted records will be redelivered): %w", err)
	}
	return nil
}

// fetchError returns the first error that must stop Run, and logs those that franz-go retries.
func (s *Source) fetchError(ctx context.Context, fetches kgo.Fetches) error {
	for _, failure := range fetches.Errors() {
		err := failure.Err
		if failure.Topic != "" {
			err = fmt.Errorf("topic %q, partition %d: %w", failure.Topic, failure.Partition, err)
		}
		if isFatal(err) || errors.Is(err, ctx.Err()) {
			return fmt.Errorf("kvkafka: consume: %w", err)
		}
		s.logger.Warn("Kafka consumer error; continuing", "error", err)
	}
	return nil
}

// fatalErrors lists the errors that persist until an operator changes the configuration or restarts
// the worker.
var fatalErrors = []error{
	kgo.ErrClientClosed,
	kerr.SaslAuthenticationFailed, kerr.TopicAuthorizationFailed, kerr.GroupAuthorizationFailed,
	kerr.InvalidGroupID, kerr.InvalidSessionTimeout, kerr.InconsistentGroupProtocol, kerr.UnsupportedAssignor,
	kerr.FencedInstanceID,
	kerr.OffsetOutOfRange, // reported only with kgo.NoResetOffset
	kerr.UnknownTopicID,   // the topic was deleted, and franz-go does not switch to a recreated topic
}

func isFatal(err error) bool {
	_, tooLarge := errors.AsType[*kgo.ErrDecompressTooLarge](err)
	return tooLarge || slices.ContainsFunc(fatalErrors, func(fatal error) bool { return errors.Is(err, fatal) })
}

// cloneRecord returns a copy of a record that shares no memory with its fetch response. Otherwise
// one waiting record would keep megabytes of settled records in memory.
func cloneRecord(record *kgo.Record) *kgo.Record {
	clone := *record
	clone.Key, clone.Value, clone.Headers = bytes.Clone(record.Key), bytes.Clone(record.Value), nil
	for _, h := range record.Headers {
		clone.Headers = append(clone.Headers, kgo.RecordHeader{Key: strings.Clone(h.Key), Value: bytes.Clone(h.Value)})
	}
	return &clone
}

// delivery is the [client.Settler] of one record.
type delivery struct {
	source   *Source
	record   *kgo.Record
	position position
}

func (d *delivery) envelope() client.Envelope {
	record, config := d.record, &d.source.config
	envelope := adapter.NewEnvelope(record, record.Value, config.Key, config.Prepare)
	envelope.Settler, envelope.Ownership = d, d.position.partition.ownership
	if record.Key != nil {
		// Topic names cannot contain a slash, so the order key is unambiguous.
		envelope.OrderKey = record.Topic + "/" + strconv.Itoa(int(record.Partition)) + "/" + string(record.Key)
	}
	return envelope
}

// Heartbeat does nothing: franz-go keeps the group session alive, even between polls.
func (d *delivery) Heartbeat(context.Context) error { return nil }

func (d *delivery) DeadLetter(ctx context.Context, reason error) error {
	return d.source.deadLetters.publish(ctx, d.record, reason)
}

func (d *delivery) Ack(context.Context) error {
	d.source.member.settle(d.source.config.Client, d.position)
	return nil
}

// Release leaves the record unsettled, so the partition's next owner starts at or before this
// record.
func (d *delivery) Release(context.Context) error { return nil }
