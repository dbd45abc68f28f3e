package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/kvnats"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/examples/internal/logtest"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

const valid, malformed = `{"account": "alice", "cents": 125}`, `{"account": `

func TestPaymentsAreDebitedOnceOrDeadLettered(t *testing.T) {
	logtest.Watch(t, logtest.DeadLetters)
	ctx, stop := context.WithTimeout(t.Context(), 3*time.Minute)
	defer stop()
	broker := brokerserver.StartNATS(t)
	js := broker.Connect(t)
	db, dsn := startDatabase(t)
	payments, dead := createStreams(t, js)
	publish(t, js, "malformed", malformed)
	for i := range 200 {
		publish(t, js, fmt.Sprint("payment-", i%100), valid)
	}
	publish(t, js, "", valid)

	stopped := make(chan error, 1)
	go func() { stopped <- run(ctx, broker.Addr, dsn) }()
	require.Eventually(t, func() bool {
		info, err := payments.Info(ctx)
		return len(stopped) > 0 || (err == nil && info.NumPending == 0 && info.NumAckPending == 0)
	}, 2*time.Minute, 20*time.Millisecond)
	stop()
	require.NoError(t, <-stopped)
	requireBalance(t, db, -12500)
	info, err := dead.Info(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 2, info.State.Msgs)

	inbox, err := sqlinbox.Open(t.Context(), db, sqlinbox.Postgres, "debits")
	require.NoError(t, err)
	for _, id := range []string{"payment-1", "webhook-1", "webhook-1"} {
		require.NoError(t, webhook(t.Context(), db, inbox, consume.Message{Key: id, Body: []byte(valid)}, debit))
	}
	requireBalance(t, db, -12625)

	source := kvnats.NewSource(kvnats.Config{
		JetStream: js, Stream: "PAYMENTS", Consumer: "debits", DeadLetterSubject: "payments-dead",
		Key: func(m jetstream.Msg) (string, error) { return m.Headers().Get("Payment-Id"), nil },
	})
	repaired := func(ctx context.Context, tx *sql.Tx, _ consume.Message) ([]byte, error) {
		return debit(ctx, tx, consume.Message{Body: []byte(valid)})
	}
	require.NoError(t, replay(t.Context(), inbox, source, repaired))
	requireBalance(t, db, -12750)
}

func debitAll(ctx context.Context, tx *sql.Tx, messages []consume.Message) (map[string][]byte, error) {
	accounts, cents := make([]string, len(messages)), make([]int64, len(messages))
	for i, m := range messages {
		var payment struct {
			Account string
			Cents   int64
		}
		if err := json.Unmarshal(m.Body, &payment); err != nil {
			return nil, consume.GiveUp(err) // only this message is dead-lettered
		}
		accounts[i], cents[i] = payment.Account, payment.Cents
	}
	// All workers lock the accounts in the same order, so they cannot deadlock.
	_, err := tx.ExecContext(ctx, `INSERT INTO accounts
		SELECT name, -sum(cents) FROM unnest($1::text[], $2::bigint[]) AS debit (name, cents) GROUP BY name ORDER BY name
		ON CONFLICT (name) DO UPDATE SET cents = accounts.cents + excluded.cents`, accounts, cents)
	return nil, err
}

func TestBatchesDebitEachPaymentOnce(t *testing.T) {
	ctx, stop := context.WithTimeout(t.Context(), 3*time.Minute)
	defer stop()
	js := brokerserver.StartNATS(t).Connect(t)
	db, _ := startDatabase(t)
	payments, dead := createStreams(t, js)
	for i := range 200 {
		if publish(t, js, fmt.Sprint("payment-", i%100), valid); i == 50 {
			publish(t, js, "malformed", malformed)
		}
	}
	require.NoError(t, sqlinbox.CreateSchema(ctx, db, sqlinbox.Postgres))
	inbox, err := sqlinbox.Open(ctx, db, sqlinbox.Postgres, "debits")
	require.NoError(t, err)
	source := kvnats.NewSource(kvnats.Config{
		JetStream: js, Stream: "PAYMENTS", Consumer: "debits", DeadLetterSubject: "payments-dead",
		Key: func(m jetstream.Msg) (string, error) { return m.Headers().Get("Payment-Id"), nil },
	})
	stopped := make(chan error, 1)
	go func() { stopped <- inbox.RunBatch(ctx, source, debitAll) }()
	require.Eventually(t, func() bool {
		info, err := payments.Info(ctx)
		return len(stopped) > 0 || (err == nil && info.NumPending == 0 && info.NumAckPending == 0)
	}, 2*time.Minute, 20*time.Millisecond)
	stop()
	require.NoError(t, <-stopped)
	requireBalance(t, db, -12500)
	info, err := dead.Info(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 1, info.State.Msgs)
}

func webhook(ctx context.Context, db *sql.DB, inbox *sqlinbox.Inbox, message consume.Message, debit sqlinbox.Handler) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	receipt, err := inbox.Once(ctx, tx, message, debit)
	if err != nil && !errors.Is(err, consume.ErrStale) { // A stale message is acknowledged too.
		return err
	}
	fmt.Println("duplicate:", receipt.Duplicate)
	return tx.Commit()
}

func replay(ctx context.Context, inbox *sqlinbox.Inbox, source consume.DeadLetterSource, debit sqlinbox.Handler) error {
	if _, err := inbox.RetryAll(ctx); err != nil {
		return err
	}
	report, err := inbox.Replay(ctx, source, debit)
	fmt.Println(report)
	return err
}

func TestGuideShowsTheTestedCode(t *testing.T) {
	words := func(text string) string { return strings.Join(strings.Fields(text), " ") }
	source := words(doctest.Read(t, "examples/postgres/main.go") + doctest.Read(t, "examples/postgres/main_test.go"))
	for _, block := range doctest.Blocks(t, "docs/sql/go.md", "sql-example") {
		require.Contains(t, source, words(block.Text))
	}
}

func startDatabase(t *testing.T) (db *sql.DB, dsn string) {
	server, err := sqlserver.StartPostgres("fsync=on")
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })
	db, err = sql.Open("pgx", server.PostgresDSN())
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	_, err = db.Exec("CREATE TABLE accounts (name text PRIMARY KEY, cents bigint NOT NULL)")
	require.NoError(t, err)
	return db, server.PostgresDSN()
}

func requireBalance(t *testing.T, db *sql.DB, want int64) {
	var cents int64
	require.NoError(t, db.QueryRow("SELECT cents FROM accounts WHERE name = 'alice'").Scan(&cents))
	require.Equal(t, want, cents)
}

func createStreams(t *testing.T, js jetstream.JetStream) (payments jetstream.Consumer, dead jetstream.Stream) {
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "PAYMENTS", Subjects: []string{"payments"}})
	require.NoError(t, err)
	payments, err = stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "debits", MaxAckPending: -1})
	require.NoError(t, err)
	dead, err = js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "DEAD", Subjects: []string{"payments-dead"}})
	require.NoError(t, err)
	return payments, dead
}

func publish(t *testing.T, js jetstream.JetStream, id, body string) {
	msg := &nats.Msg{Subject: "payments", Header: nats.Header{"Payment-Id": {id}}, Data: []byte(body)}
	_, err := js.PublishMsg(t.Context(), msg)
	require.NoError(t, err)
}
