package brokers

import (
	"context"
	"database/sql"
	"fmt"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/broker/kvkafka"
	"github.com/kvonce/kvonce/client"
)

const (
	addToLedger    = "INSERT INTO changes (consumer, id) VALUES ('ledger', $1)"
	ledgerAccounts = 20
)

// publish sends each account a payment for each sequence, and returns their keys.
func (m *migration) publish(sequences ...int) (keys []string) {
	var messages []conformance.Message
	for _, sequence := range sequences {
		for account := range ledgerAccounts {
			key := fmt.Sprintf("Ação-%d/%d", account, sequence)
			keys, messages = append(keys, key), append(messages, conformance.Message{Group: fmt.Sprint("account-", account),
				Headers: map[string]string{conformance.KeyHeader: key}, Body: fmt.Append(nil, sequence)})
		}
	}
	require.NoError(m.t, m.queue.Publish(m.t.Context(), messages))
	return keys
}

func (m *migration) groupOptions() []kgo.Opt {
	return kafkadriver.WorkerOptions(conformance.Endpoint{Addr: m.kafka.Addr, Queue: m.name})
}

// consumeHalfByHand fills the topic, and runs a consumer without kvonce. It returns the applied keys.
func (m *migration) consumeHalfByHand(isNew func(key string) bool) (applied []string) {
	m.want = m.publish(1, 2, 3, 4, 5, 6, 7, 8, 9, 10)
	ctx, cancel := context.WithTimeout(m.t.Context(), migrationPatience)
	defer cancel()
	kafka, err := kgo.NewClient(append(m.groupOptions(), kgo.ConsumeTopics(m.name))...)
	require.NoError(m.t, err)
	defer kafka.Close()
	for len(applied) < len(m.want)/2 {
		require.NoError(m.t, ctx.Err())
		for record := range kafka.PollRecords(ctx, 1).RecordsAll() {
			if key, _ := kafkadriver.Key(record); isNew(key) {
				_, err := m.db.Exec(addToLedger, key)
				require.NoError(m.t, err)
				applied = append(applied, key)
			}
		}
	}
	return applied
}

// rewind deletes the group's offsets, so that it starts at the beginning. That fails while it has members.
func (m *migration) rewind() {
	kafka, err := kgo.NewClient(kgo.SeedBrokers(m.kafka.Addr))
	require.NoError(m.t, err)
	defer kafka.Close()
	require.EventuallyWithT(m.t, func(t *assert.CollectT) {
		response, err := (&kmsg.DeleteGroupsRequest{Groups: []string{m.name}}).RequestWith(m.t.Context(), kafka)
		require.NoError(t, err)
		require.Contains(t, []int16{0, kerr.GroupIDNotFound.Code}, response.Groups[0].ErrorCode)
		backlog, err := m.queue.Backlog(m.t.Context())
		require.NoError(t, err)
		require.GreaterOrEqual(t, backlog, len(m.want))
	}, migrationPatience, 100*time.Millisecond)
}

type ledgerWorker func(context.Context, client.Source) error

func (m *migration) sqlWorker(ctx context.Context, source client.Source) error {
	return m.inbox.Run(ctx, source, func(ctx context.Context, tx *sql.Tx, message client.Message) ([]byte, error) {
		_, err := tx.ExecContext(ctx, addToLedger, message.Key)
		return nil, err
	}, client.WithConcurrency(2))
}

func (m *migration) clusterWorker(name string) ledgerWorker {
	return func(ctx context.Context, source client.Source) error {
		consumer := m.cluster.Consumer(name, client.WithExternal(0)) // The ledger is outside the cluster.
		return consumer.Run(ctx, source, func(ctx context.Context, w *client.Work) ([]byte, error) {
			_, err := m.db.ExecContext(ctx, addToLedger, w.Message.Key)
			return nil, err
		}, client.WithConcurrency(2))
	}
}

// consumeFromStart runs a worker over the whole topic, and checks that each payment was applied once.
func (m *migration) consumeFromStart(run ledgerWorker) {
	t := m.t
	m.rewind()
	kafka, err := kgo.NewClient(kvkafka.ClientOptions(m.groupOptions()...)...)
	require.NoError(t, err)
	defer kafka.Close()
	source := kvkafka.NewSource(kvkafka.Config{Client: kafka, Topics: []string{m.name}, Key: kafkadriver.Key,
		DeadLetterTopic: m.name + kafkadriver.DeadSuffix, Prepare: func(r *kgo.Record, message *client.Message) error {
			message.Entity = string(r.Key)
			_, err := fmt.Sscan(string(r.Value), &message.Sequence)
			return err
		}})
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, run(ctx, source)) })
	defer running.Wait()
	defer stop()
	require.Eventually(t, func() bool {
		backlog, err := m.queue.Backlog(ctx)
		return err == nil && backlog == 0
	}, migrationPatience, 100*time.Millisecond)

	applied, err := m.Applied(ctx, "ledger")
	require.NoError(t, err)
	require.ElementsMatch(t, m.want, applied)
	letters, err := m.queue.TakeDeadLetters(ctx)
	require.NoError(t, err)
	require.Empty(t, letters)
}
