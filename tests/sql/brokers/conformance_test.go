// Package brokers runs the broker conformance cases with PostgreSQL as the store.
package brokers

import (
	"context"
	"database/sql"
	"errors"
	"log"
	"os"
	"strings"
	"sync"
	"testing"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/broker/internal/conformance/rabbitdriver"
	"github.com/kvonce/kvonce/broker/internal/conformance/servicebusdriver"
	"github.com/kvonce/kvonce/broker/internal/conformance/smqdriver"
	"github.com/kvonce/kvonce/broker/kvkafka"
	"github.com/kvonce/kvonce/broker/kvrabbitmq"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

func TestMain(m *testing.M) {
	if target := os.Getenv(importerVariable); target != "" {
		log.Fatal("the importer was not killed: ", runImporter(target, os.Args[1]))
	}
	conformance.MainWithStore(m, connect, openConsumer)
}

func TestConformance(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	server, err := sqlserver.StartPostgres()
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })
	var running sync.WaitGroup
	running.Go(func() {
		t.Run("kafka", func(t *testing.T) {
			conformance.RunWithStore(t, kafkadriver.Start(t), newStore(t, server.PostgresDSN(), "kafka"))
		})
	})
	t.Run("rabbitmq", func(t *testing.T) {
		conformance.RunWithStore(t, rabbitdriver.Start(t), newStore(t, server.PostgresDSN(), "rabbitmq"))
	})
	running.Wait()
	t.Run("kafka-batches", func(t *testing.T) {
		conformance.RunWithStore(t, kafkadriver.Start(t), newStore(t, server.PostgresDSN(), "kafka_batches").withBatches())
	})
	t.Run("rabbitmq-batches", func(t *testing.T) {
		slow.FullOnly(t)
		conformance.RunWithStore(t, rabbitdriver.Start(t), newStore(t, server.PostgresDSN(), "rabbitmq_batches").withBatches())
	})
}

func connect(ctx context.Context, e conformance.Endpoint) (client.Source, func(), error) {
	if e.Broker == servicebusdriver.Name {
		return servicebusdriver.Connect(ctx, e)
	}
	if e.Broker == smqdriver.Name {
		return smqdriver.Connect(ctx, e)
	}
	if e.Broker == "rabbitmq" {
		return kvrabbitmq.NewSource(kvrabbitmq.Config{Dial: rabbitdriver.Dial(e.Addr), Queue: e.Queue,
			DeadLetterQueue: e.Queue + rabbitdriver.DeadSuffix, Key: rabbitdriver.Key, OrderKey: rabbitdriver.OrderKey,
			MaxRedeliveries: -1}), func() {}, nil
	}
	kafka, err := kgo.NewClient(kvkafka.ClientOptions(kafkadriver.WorkerOptions(e)...)...)
	if err != nil {
		return nil, nil, err
	}
	return kvkafka.NewSource(kvkafka.Config{Client: kafka, Topics: []string{e.Queue},
		DeadLetterTopic: e.Queue + kafkadriver.DeadSuffix, Key: kafkadriver.Key}), kafka.Close, nil
}

// store is a schema that all of one broker's consumers share.
type store struct {
	db  *sql.DB
	dsn string
}

func newStore(t testing.TB, server, schema string) store {
	dsn := server + " options=-csearch_path=" + schema
	db, err := sql.Open("pgx", dsn)
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	// The changes have no unique constraint, so only the inbox can prevent a repeat.
	_, err = db.Exec("CREATE SCHEMA " + schema + "; CREATE TABLE changes (position serial, consumer text, id text NOT NULL)")
	require.NoError(t, err)
	require.NoError(t, sqlinbox.CreateSchema(t.Context(), db, sqlinbox.Postgres))
	return store{db, dsn}
}

func (s store) NewConsumer(context.Context, string) (string, error) { return s.dsn, nil }

func (s store) Applied(ctx context.Context, consumer string) ([]string, error) {
	return s.list(ctx, "SELECT id FROM changes WHERE consumer = $1 ORDER BY position", consumer)
}

func (s store) Uncertain(ctx context.Context, consumer string) ([]string, error) {
	return s.list(ctx, "SELECT message_key FROM kvonce_inbox_messages WHERE consumer = $1 AND state = 'pending'", []byte(consumer))
}

func (s store) Readmit(ctx context.Context, consumer string) error {
	inbox, err := sqlinbox.Open(ctx, s.db, sqlinbox.Postgres, consumer)
	if err == nil {
		_, err = inbox.RetryAll(ctx)
	}
	return err
}

func (s store) list(ctx context.Context, query string, arg any) (values []string, err error) {
	rows, err := s.db.QueryContext(ctx, query, arg)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for rows.Next() {
		var value string
		if err := rows.Scan(&value); err != nil {
			return nil, err
		}
		values = append(values, value)
	}
	return values, rows.Err()
}

// consumer is the worker's side of the store.
type consumer struct {
	conformance.Worker
	inbox *sqlinbox.Inbox
}

func openConsumer(ctx context.Context, w conformance.Worker) (conformance.Consumer, error) {
	db, err := sql.Open("pgx", w.Settings)
	if err != nil {
		return nil, err
	}
	db.SetMaxIdleConns(8)
	inbox, err := sqlinbox.Open(ctx, db, sqlinbox.Postgres, w.Consumer,
		sqlinbox.WithMaxAttempts(w.MaxAttempts),
		sqlinbox.WithBackoff(conformance.MinBackoff, conformance.MaxBackoff),
		sqlinbox.WithObserver(func(d client.Decision) { w.Observe(d.Status, d.Key) }))
	return consumer{w, inbox}, err
}

func (c consumer) Run(ctx context.Context, source client.Source, options ...client.RunOption) error {
	if strings.HasSuffix(c.Settings, batchSetting) {
		return c.inbox.RunBatch(ctx, source, c.handleAll, options...)
	}
	return c.inbox.Run(ctx, source, c.handle, options...)
}

func (c consumer) Replay(
	ctx context.Context, source client.DeadLetterSource, options ...client.RunOption,
) (client.ReplayReport, error) {
	return c.inbox.Replay(ctx, source, c.handle, options...)
}

func (c consumer) handle(ctx context.Context, tx *sql.Tx, m client.Message) ([]byte, error) {
	change, err := c.Handle(ctx, m)
	if err != nil {
		return nil, err
	}
	return nil, c.apply(ctx, tx, change)
}

func (c consumer) apply(ctx context.Context, tx *sql.Tx, change conformance.Change) error {
	_, err := tx.ExecContext(ctx, "INSERT INTO changes (consumer, id) VALUES ($1, $2)", c.Consumer, change.ID)
	if err == nil && change.Fail {
		_, err = tx.ExecContext(ctx, "INSERT INTO changes (id) VALUES (NULL)")
	}
	return err
}
