package kvkafka

import (
	"bytes"
	"container/list"
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

// delivery is the [consume.Settler] of one record.
type delivery struct {
	source    *Source
	partition *partition
	record    *kgo.Record
	skipped   bool             // whether it is a transaction marker or an unwanted tombstone
	envelope  consume.Envelope // empty if the record is skipped
	size      usage

	// These fields are guarded by member.mu.
	element *list.Element // its place in partition.unsettled
	// before is the value that partition.next had just before the record arrived. Offsets therefore
	// need not be consecutive, and settled records take no memory.
	before    kgo.EpochOffset
	handedOut time.Time // zero unless Run has the record
}

func (s *Source) deliveries(b batch) []*delivery {
	deliveries := make([]*delivery, len(b.Records))
	for i, record := range b.Records {
		d := &delivery{source: s, partition: b.partition, record: cloneRecord(record)}
		d.skipped = record.Attrs.IsControl() || (s.config.SkipTombstones && record.Value == nil)
		if !d.skipped {
			d.envelope = adapter.Repeatable(d.record, s.config.envelope)
			d.envelope.Settler, d.envelope.Ownership = d, b.partition.ownership
			d.size = sizeOf(&d.envelope)
		}
		deliveries[i] = d
	}
	return deliveries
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

// envelope describes a record by calling the user's functions.
func (c *Config) envelope(record *kgo.Record) consume.Envelope {
	extractor := adapter.Extractor[*kgo.Record]{Key: c.Key, Prepare: c.Prepare, OrderKey: c.OrderKey}
	envelope := extractor.Envelope(record,
		consume.Message{Body: record.Value, Topic: record.Topic, Headers: messageHeaders(record.Headers)})
	key, ordered := envelope.OrderKey, envelope.OrderKey != ""
	if c.OrderKey == nil {
		key, ordered = string(record.Key), record.Key != nil
	}
	if ordered {
		// Records with one order key must lose ownership together, so it cannot span partitions.
		// Topic names cannot contain a slash, so the result is unambiguous.
		envelope.OrderKey = record.Topic + "/" + strconv.Itoa(int(record.Partition)) + "/" + key
	}
	return envelope
}

func messageHeaders(native []kgo.RecordHeader) consume.Headers {
	if len(native) == 0 {
		return nil
	}
	headers := make(consume.Headers, len(native))
	for _, h := range native {
		headers[h.Key] = append(headers[h.Key], string(h.Value))
	}
	return headers
}

// Heartbeat does nothing: franz-go keeps the group session alive, even between polls.
func (d *delivery) Heartbeat(context.Context) error { return nil }

func (d *delivery) DeadLetter(ctx context.Context, reason error) error {
	return d.source.deadLetters.publish(ctx, d.record, reason)
}

func (d *delivery) Ack(context.Context) error {
	d.source.member.finish(d, true)
	return nil
}

// Release leaves the record unsettled, so the partition's next owner starts at or before this
// record.
func (d *delivery) Release(context.Context) error {
	d.source.member.finish(d, false)
	return nil
}
