package kvkafka

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
)

// abandonedTimeout outlasts a failover, so that the new leaders must abort the transaction.
const abandonedTimeout = 10 * time.Second

// withTransactions returns a driver that publishes in transactions, each after an aborted one. Two
// more are open whenever it kills a leader: one is then aborted, and the other times out. The
// ledger fails if a worker applies any of their records.
func withTransactions(apache *kafkadriver.Apache) conformance.Driver {
	plain := apache.Driver()
	driver := plain
	driver.NewQueue = func(t *testing.T, topic string) conformance.Queue {
		return transactionalQueue{plain.NewQueue(t, topic), apache.Seeds(), topic}
	}
	driver.KillLeader = func(t *testing.T, topic string) func() {
		q := transactionalQueue{seeds: apache.Seeds(), topic: topic}
		abandoned, err := q.begin(t.Context(), decoys(), kgo.TransactionTimeout(abandonedTimeout))
		require.NoError(t, err)
		abandoned.Close()
		aborted, err := q.begin(t.Context(), decoys())
		require.NoError(t, err)
		defer aborted.Close()
		restart := plain.KillLeader(t, topic)
		if err := aborted.EndTransaction(t.Context(), kgo.TryAbort); err != nil {
			t.Log("the transaction will time out instead:", err)
		}
		return restart
	}
	return driver
}

// decoys returns messages that the ledger does not expect, in enough groups to reach every partition.
func decoys() (messages []conformance.Message) {
	for i := range 30 {
		key := fmt.Sprint("aborted-", i)
		messages = append(messages, conformance.Message{Group: key, Headers: map[string]string{conformance.KeyHeader: key}})
	}
	return messages
}

type transactionalQueue struct {
	conformance.Queue
	seeds []string
	topic string
}

// Publish retries, because a failover can fail a transaction. The inbox removes any duplicates.
func (q transactionalQueue) Publish(ctx context.Context, messages []conformance.Message) error {
	for {
		err := errors.Join(q.transact(ctx, decoys(), kgo.TryAbort), q.transact(ctx, messages, kgo.TryCommit))
		if err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func (q transactionalQueue) transact(
	ctx context.Context, messages []conformance.Message, end kgo.TransactionEndTry,
) error {
	producer, err := q.begin(ctx, messages)
	if err != nil {
		return err
	}
	defer producer.Close()
	return producer.EndTransaction(ctx, end)
}

// begin returns a producer with an open transaction that contains the messages.
func (q transactionalQueue) begin(
	ctx context.Context, messages []conformance.Message, opts ...kgo.Opt,
) (*kgo.Client, error) {
	producer, err := kgo.NewClient(slices.Concat(fastOptions(), opts,
		[]kgo.Opt{kgo.SeedBrokers(q.seeds...), kgo.TransactionalID(rand.Text())})...)
	if err != nil {
		return nil, err
	}
	if err := beginWith(ctx, producer, kafkadriver.Records(q.topic, messages)...); err != nil {
		producer.Close()
		return nil, err
	}
	return producer, nil
}
