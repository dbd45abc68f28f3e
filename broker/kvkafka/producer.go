package kvkafka

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// producer produces records and waits for their confirmations.
type producer struct {
	kafka  *kgo.Client
	turn   chan struct{} // see produceAlone
	purges atomic.Int64  // odd during a purge
}

func newProducer(kafka *kgo.Client) *producer {
	return &producer{kafka: kafka, turn: make(chan struct{}, 1)}
}

// produce ignores ctx once the request is sent.
func (p *producer) produce(ctx context.Context, record *kgo.Record) error {
	purges := p.purges.Load()
	err := p.kafka.ProduceSync(ctx, record).FirstErr()
	// A purge lets a retry find a recreated topic. A second one would reset the sequence numbers
	// again, and the broker would confirm a new record as the duplicate of another.
	if errors.Is(err, kerr.UnknownTopicID) && purges%2 == 0 && p.purges.CompareAndSwap(purges, purges+1) {
		p.kafka.PurgeTopicsFromProducing(record.Topic)
		p.purges.Add(1)
	}
	return err
}

// produceAlone allows only one record in flight at a time. The broker's size limit applies to batches,
// and franz-go fails all buffered records of a partition together.
func (p *producer) produceAlone(ctx context.Context, record *kgo.Record) error {
	select {
	case p.turn <- struct{}{}:
	case <-ctx.Done():
		return unconfirmed(ctx)
	}
	result := make(chan error, 1)
	go func() {
		defer func() { <-p.turn }()
		result <- p.produce(ctx, record)
	}()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return unconfirmed(ctx)
	}
}

const unconfirmedAdvice = "no confirmation; check the brokers, the topic and its in-sync replicas"

func unconfirmed(ctx context.Context) error {
	return fmt.Errorf("%s: %w", unconfirmedAdvice, ctx.Err())
}
