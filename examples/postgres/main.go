// Command postgres debits accounts in PostgreSQL for the payments in a NATS JetStream stream. Each
// payment is applied exactly once or copied to a dead-letter stream. It needs no kvonce cluster,
// and any number of instances can run.
//
// First create the stream "PAYMENTS" with the pull consumer "debits", another stream for the
// subject "payments-dead", and the table accounts (name text PRIMARY KEY, cents bigint NOT NULL).
// Set the consumer's MaxAckPending to -1. A message has a Payment-Id header and a JSON body such as
// {"account": "alice", "cents": 125}.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"flag"
	"log"
	"os/signal"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/kvonce/kvonce/broker/kvnats"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// work handles payments until ctx is cancelled.
func work(ctx context.Context, db *sql.DB, js jetstream.JetStream) error {
	inbox, err := sqlinbox.Open(ctx, db, sqlinbox.Postgres, "debits")
	if err != nil {
		return err
	}
	source := kvnats.NewSource(kvnats.Config{
		JetStream: js, Stream: "PAYMENTS", Consumer: "debits", DeadLetterSubject: "payments-dead",
		Key: func(m jetstream.Msg) (string, error) { return m.Headers().Get("Payment-Id"), nil },
	})
	return inbox.Run(ctx, source, debit)
}

// debit runs only for a new payment, in the transaction that records the payment's key.
func debit(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
	var payment struct {
		Account string
		Cents   int64
	}
	if err := json.Unmarshal(m.Body, &payment); err != nil {
		return nil, consume.GiveUp(err) // a retry cannot fix a malformed payment
	}
	_, err := tx.ExecContext(ctx, `INSERT INTO accounts VALUES ($1, $2)
		ON CONFLICT (name) DO UPDATE SET cents = accounts.cents + $2`, payment.Account, -payment.Cents)
	return nil, err
}

func main() {
	url := flag.String("nats", nats.DefaultURL, "`URL` of the NATS server")
	dsn := flag.String("postgres", "postgres://127.0.0.1/payments", "connection `string` of the database")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, *url, *dsn); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, url, dsn string) error {
	conn, err := nats.Connect(url, nats.MaxReconnects(-1), nats.Timeout(30*time.Second))
	if err != nil {
		return err
	}
	defer conn.Close()
	js, err := jetstream.New(conn)
	if err != nil {
		return err
	}
	config, err := pgx.ParseConfig(dsn)
	if err != nil {
		return err
	}
	kvpgx.LimitReads(config, time.Minute)
	db := stdlib.OpenDB(*config)
	defer db.Close()
	db.SetMaxIdleConns(16) // one for each handler
	db.SetConnMaxIdleTime(20 * time.Second)
	if err := sqlinbox.CreateSchema(ctx, db, sqlinbox.Postgres); err != nil {
		return err
	}
	return work(ctx, db, js)
}
