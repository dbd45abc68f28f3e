// Command orders shows the SQL inbox and outbox together. An order arrives twice, and the card
// provider loses a response. The order is still stored, charged and shipped once.
//
// It needs a PostgreSQL database and a NATS server with JetStream, in which it creates its tables and
// streams. For brevity, both services share the process and the database.
package main

import (
	"context"
	"database/sql"
	"flag"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/broker/kvnats"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

// serve runs both services until ctx is cancelled or a part of them fails.
func serve(ctx context.Context, db *sql.DB, js jetstream.JetStream, provider string) error {
	charges, err := sqloutbox.Open(ctx, db, sqloutbox.Postgres, "shop-to-card-provider",
		sqloutbox.WithDestination("card provider"))
	if err != nil {
		return err
	}
	events, err := sqloutbox.Open(ctx, db, sqloutbox.Postgres, "shop-to-nats",
		sqloutbox.WithDestination("stream ORDERS"), sqloutbox.WithCheck(kvnats.CheckEvent))
	if err != nil {
		return err
	}
	s := &shop{db: db, charges: charges, events: events, provider: provider}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return charges.Relay(ctx, s.chargeCard) })
	group.Go(func() error { return events.Relay(ctx, parkOldNotices(kvnats.NewPublisher(js))) })
	group.Go(func() error { return receive(ctx, db, js, "shop", s.placeOrder) })
	group.Go(func() error { return receive(ctx, db, js, "shipping", ship) })
	return group.Wait()
}

func receive(ctx context.Context, db *sql.DB, js jetstream.JetStream, consumer string, h sqlinbox.Handler) error {
	inbox, err := sqlinbox.Open(ctx, db, sqlinbox.Postgres, consumer)
	if err != nil {
		return err
	}
	return inbox.Run(ctx, kvnats.NewSource(kvnats.Config{
		JetStream: js, Stream: "ORDERS", Consumer: consumer, DeadLetterSubject: "orders-dead",
		Key: kvnats.EventKey, OrderKey: kvnats.EventOrderKey,
	}), h)
}

func main() {
	url := flag.String("nats", nats.DefaultURL, "`URL` of the NATS server")
	dsn := flag.String("postgres", "postgres://127.0.0.1/shop", "connection `string` of the database")
	flag.Parse()
	if err := run(*url, *dsn, os.Stdout); err != nil {
		log.Fatal(err)
	}
}

func run(url, dsn string, output io.Writer) error {
	conn, err := nats.Connect(url, nats.MaxReconnects(-1))
	if err != nil {
		return err
	}
	defer conn.Close()
	js, err := jetstream.New(conn)
	if err != nil {
		return err
	}
	db, err := sql.Open("pgx", dsn)
	if err != nil {
		return err
	}
	defer db.Close()
	db.SetMaxOpenConns(20) // Each of a relay's 100 concurrent charges needs a connection in the end.
	db.SetMaxIdleConns(20)
	db.SetConnMaxIdleTime(20 * time.Second)
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	if err := setUp(ctx, db, js); err != nil {
		return err
	}
	cards := &cardProvider{requests: map[string]int{}}
	server := httptest.NewServer(cards)
	defer server.Close()

	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return serve(ctx, db, js, server.URL) })
	group.Go(func() error {
		defer stop()
		return orderTwice(ctx, db, js, cards, output)
	})
	return group.Wait()
}
