package ownloop

import (
	"context"
	"log"
	"time"

	"github.com/IBM/sarama"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

const retryPause = 250 * time.Millisecond

// newConfig returns the configuration for both the consumer group and the producer of dead letters.
// Also give the producer the compression of the source topic, and give it and the dead-letter topic
// a slightly higher size limit, so that every record fits.
func newConfig() *sarama.Config {
	config := sarama.NewConfig()
	config.Consumer.IsolationLevel = sarama.ReadCommitted // The default applies the records of aborted transactions.
	config.Consumer.Offsets.Initial = sarama.OffsetOldest // The default skips records until the first commit.
	config.Producer.RequiredAcks = sarama.WaitForAll      // A dead letter must be safe before its offset is committed.
	config.Producer.Return.Successes = true
	return config
}

// consumer is a sarama.ConsumerGroupHandler. Create its group and its producer with newConfig.
type consumer struct {
	inbox    *sqlinbox.Inbox
	handle   func(ctx context.Context, body []byte) error // Its repositories hold a joined pool.
	producer sarama.SyncProducer
}

func (*consumer) Setup(sarama.ConsumerGroupSession) error { return nil }

func (*consumer) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (c *consumer) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	ctx := session.Context() // Add no deadline, so that Process waits out a database outage.
	for {
		select {
		case <-ctx.Done():
			return nil
		case record, open := <-claim.Messages():
			if !open || !c.settle(ctx, record) {
				return nil // Marking a later record would commit the offset past this one.
			}
			session.MarkMessage(record, "")
		}
	}
}

// settle retries a record until it is applied or dead-lettered. It returns false if ctx ends first.
// A record that keeps failing blocks its partition. It also delays a cooperative rebalance until
// Rebalance.Timeout, because sarama revokes a partition without ending the session's context.
func (c *consumer) settle(ctx context.Context, record *sarama.ConsumerMessage) bool {
	m := consume.Message{Key: keyOf(record), Body: record.Value}
	for {
		err := c.inbox.Apply(ctx, m, func(ctx context.Context) error { return c.handle(ctx, record.Value) })
		if sqlinbox.NeedsDeadLetter(err) {
			_, _, err = c.producer.SendMessage(deadLetterOf(record, err))
		}
		if err == nil || ctx.Err() != nil {
			return err == nil
		}
		log.Printf("retrying offset %d of %s/%d: %v", record.Offset, record.Topic, record.Partition, err)
		select {
		case <-ctx.Done():
			return false
		case <-time.After(retryPause):
		}
	}
}

func keyOf(record *sarama.ConsumerMessage) string {
	for _, header := range record.Headers {
		if string(header.Key) == keyHeader {
			return string(header.Value)
		}
	}
	return ""
}

// deadLetterOf keeps the record's key and headers, so that an operator can publish it again.
func deadLetterOf(record *sarama.ConsumerMessage, reason error) *sarama.ProducerMessage {
	letter := &sarama.ProducerMessage{
		Topic: record.Topic + "-dead",
		Key:   sarama.ByteEncoder(record.Key),
		Value: sarama.ByteEncoder(record.Value),
	}
	for _, header := range record.Headers {
		letter.Headers = append(letter.Headers, *header)
	}
	letter.Headers = append(letter.Headers, sarama.RecordHeader{Key: []byte("reason"), Value: []byte(reason.Error())})
	return letter
}
