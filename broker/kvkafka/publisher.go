package kvkafka

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/singleflight"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

var validTopic = regexp.MustCompile(`^[A-Za-z0-9._-]{1,249}$`)

// PublisherOptions configures [NewPublisherWithOptions].
type PublisherOptions struct {
	// RejectCompaction fails an event with an order key, so that the relay retries it, while its topic
	// is compacted. Compaction deletes all but the last event of each order key, even unread ones. The
	// option needs the DescribeConfigs permission. Without it, the publisher only logs a warning.
	RejectCompaction bool
	// Logger receives the warnings. The default is [slog.Default].
	Logger *slog.Logger
}

// NewPublisher returns a publisher for an outbox relay, which waits until all in-sync replicas have
// an event. The record's key is the event's order key, or else its key, so keep a partitioner that
// uses record keys. NewPublisher rejects a client whose options could lose an event.
func NewPublisher(kafka *kgo.Client) (sqloutbox.Publisher, error) {
	return NewPublisherWithOptions(kafka, PublisherOptions{})
}

// NewPublisherWithOptions is like [NewPublisher], but takes options.
func NewPublisherWithOptions(kafka *kgo.Client, options PublisherOptions) (sqloutbox.Publisher, error) {
	if kafka == nil {
		return nil, adapter.OpenError("kvkafka", errors.New("the client is required"))
	}
	if err := checkProducerOptions(kafka); err != nil {
		return nil, adapter.OpenError("kvkafka", err)
	}
	p := &publisher{producer: newProducer(kafka)}
	compaction := newCompactionCheck(kafka, options)
	return func(ctx context.Context, e sqloutbox.Event) error {
		err := CheckEvent(e)
		if err == nil {
			err = compaction.beforePublish(ctx, e)
		}
		if err == nil {
			err = p.publish(ctx, e)
		}
		if err == nil {
			compaction.afterPublish(e)
		}
		return adapter.PublishError(err, "kvkafka: produce to topic %q", e.Topic)
	}, nil
}

type publisher struct {
	*producer
	// pending lets a retry wait for its earlier record, which franz-go may be unable to cancel. The
	// retries for one unavailable partition would otherwise fill the client's buffer.
	pending singleflight.Group
	working sync.Map // the topics whose last record was confirmed
}

func (p *publisher) publish(ctx context.Context, e sqloutbox.Event) error {
	digest := sha256.Sum256(e.Body)
	identity := strings.Join([]string{e.Topic, e.Key, e.OrderKey, string(digest[:])}, "\n")
	result := p.pending.DoChan(identity, func() (any, error) { return nil, p.checkAndProduce(ctx, e) })
	select {
	case r := <-result:
		if errors.Is(r.Err, kerr.MessageTooLarge) { // Another record of the batch may be the cause.
			return p.produceAlone(ctx, eventRecord(e))
		}
		// Attempts of one event share a call, so a timeout here may be that of an earlier attempt.
		return adapter.ExplainTimeout(r.Err, unconfirmedAdvice)
	case <-ctx.Done():
		return unconfirmed(ctx)
	}
}

// checkAndProduce fails at once if the topic is missing. franz-go would wait for it, so the events of
// one mistyped topic could fill the relay's concurrency.
func (p *publisher) checkAndProduce(ctx context.Context, e sqloutbox.Event) error {
	if _, ok := p.working.Load(e.Topic); !ok && p.kafka.OptValue(kgo.AllowAutoTopicCreation) != true {
		if _, err := describeTopic(ctx, p.kafka, e.Topic); err != nil && isMisconfigured(err) {
			return err
		}
	}
	err := p.produce(ctx, eventRecord(e))
	if err == nil {
		p.working.LoadOrStore(e.Topic, true)
	} else {
		p.working.Delete(e.Topic)
	}
	return err
}

func eventRecord(e sqloutbox.Event) *kgo.Record {
	record := &kgo.Record{Topic: e.Topic, Key: []byte(cmp.Or(e.OrderKey, e.Key)), Value: e.Body}
	if record.Value == nil { // That would be a tombstone.
		record.Value = []byte{}
	}
	for name, value := range e.AllHeaders() {
		record.Headers = append(record.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
	}
	return record
}

// CheckEvent rejects an event that Kafka can never accept. Pass it to [sqloutbox.WithCheck].
func CheckEvent(e sqloutbox.Event) error {
	if e.Topic == "." || e.Topic == ".." {
		return fmt.Errorf("the topic %q is a name that Kafka does not allow", e.Topic)
	}
	if !validTopic.MatchString(e.Topic) {
		return fmt.Errorf(`the Kafka topic %q must have 1 to 249 letters, digits or "._-"`, e.Topic)
	}
	return nil
}

// EventKey is the Config.Key function for records that an outbox has published.
func EventKey(record *kgo.Record) (string, error) {
	for _, header := range record.Headers {
		if header.Key == sqloutbox.KeyHeader {
			return adapter.EventKey(string(header.Value))
		}
	}
	return adapter.EventKey("")
}
