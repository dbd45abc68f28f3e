package kvkafka

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// deadLetters copies records to the dead-letter topic.
type deadLetters struct {
	kafka           *kgo.Client
	topic, consumer string
	// inFlight is a semaphore that allows only one record in flight at a time. The broker's size
	// limit applies to batches, and franz-go fails all buffered records of a partition together.
	// Without the semaphore, one oversized record would make other records fail too.
	inFlight chan struct{}
}

func newDeadLetters(kafka *kgo.Client, topic, consumer string) *deadLetters {
	return &deadLetters{kafka: kafka, topic: topic, consumer: consumer, inFlight: make(chan struct{}, 1)}
}

func (d *deadLetters) publish(ctx context.Context, record *kgo.Record, reason error) error {
	// A record that was republished from a dead-letter topic has labels that no longer apply.
	headers := withoutLabels(record.Headers)
	var err error
	for _, labels := range labelChoices(record, d.consumer, reason) {
		if err = d.produce(ctx, record, slices.Concat(headers, labels)); !errors.Is(err, kerr.MessageTooLarge) {
			break
		}
	}
	if errors.Is(err, kerr.MessageTooLarge) {
		err = fmt.Errorf("raise the topic's max.message.bytes for a %d-byte value: %w", len(record.Value), err)
	}
	if err != nil {
		return fmt.Errorf("kvkafka: produce to dead-letter topic %q: %w", d.topic, err)
	}
	return nil
}

func (d *deadLetters) produce(ctx context.Context, record *kgo.Record, headers []kgo.RecordHeader) error {
	select {
	case d.inFlight <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	// The copy gets a new timestamp, because Kafka measures retention from a record's timestamp.
	letter := &kgo.Record{Topic: d.topic, Key: record.Key, Value: record.Value, Headers: headers}
	result := make(chan error, 1)
	go func() { // Use a goroutine, because ProduceSync ignores ctx once the request is sent.
		defer func() { <-d.inFlight }()
		err := d.kafka.ProduceSync(ctx, letter).FirstErr()
		if errors.Is(err, kerr.UnknownTopicID) {
			d.kafka.PurgeTopicsFromProducing(d.topic) // lets a retry find a recreated topic
		}
		result <- err
	}()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
