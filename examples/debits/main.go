// Command debits applies each payment in a RabbitMQ queue to PostgreSQL once, without a kvonce cluster.
// It is the program of docs/sql/inbox.md, and reads DATABASE_URL and AMQP_URL.
//
//	debits                  consumes payments
//	debits send KEY BODY    publishes one
//	debits replay           retries the dead letters
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/kvonce/kvonce/broker/kvrabbitmq"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// debit runs only for a new message, in the transaction that records its key.
func debit(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
	var payment struct {
		Account string
		Cents   int64
	}
	if err := json.Unmarshal(m.Body, &payment); err != nil {
		return nil, consume.GiveUp(err) // A retry cannot help.
	}
	_, err := tx.ExecContext(ctx, "INSERT INTO debits VALUES ($1, $2)", payment.Account, payment.Cents)
	return nil, err
}

func main() {
	if len(os.Args) == 4 && os.Args[1] == "send" {
		send(os.Args[2], os.Args[3])
		return
	}
	replay := len(os.Args) == 2 && os.Args[1] == "replay"
	if len(os.Args) > 1 && !replay {
		log.Fatal("usage: debits [replay | send KEY BODY]")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	conn, _ := declareQueues()
	check(conn.Close())
	db, err := sql.Open("pgx", os.Getenv("DATABASE_URL"))
	check(err)
	db.SetMaxIdleConns(16) // Run starts 16 handlers.
	db.SetConnMaxIdleTime(20 * time.Second)
	check(sqlinbox.CreateSchema(ctx, db, sqlinbox.Postgres))
	inbox, err := sqlinbox.Open(ctx, db, sqlinbox.Postgres, "debits", sqlinbox.WithRetention(14*24*time.Hour))
	check(err)
	source := kvrabbitmq.NewSource(kvrabbitmq.Config{
		Dial:            dial,
		Queue:           "payments",
		DeadLetterQueue: "payments-dead",
		Key:             func(m amqp.Delivery) (string, error) { return m.MessageId, nil },
		MaxRedeliveries: -1, // The queues have no delivery limit.
	})
	if replay {
		_, err := inbox.RetryAll(ctx)
		check(err)
		report, err := inbox.Replay(ctx, source, debit)
		log.Print(report)
		check(err)
		return
	}
	check(inbox.Run(ctx, source, debit))
}

// AMQP_URL can list a cluster's nodes, separated by commas. Write a comma in a password as %2C.
var dial = kvrabbitmq.Dialer(strings.Split(os.Getenv("AMQP_URL"), ",")...)

func declareQueues() (*amqp.Connection, *amqp.Channel) {
	conn, err := dial()
	check(err)
	channel, err := conn.Channel()
	check(err)
	for _, queue := range []string{"payments", "payments-dead"} {
		_, err := channel.QueueDeclare(queue, true, false, false, false,
			amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": -1})
		check(err)
	}
	return conn, channel
}

// send stands in for your producer.
func send(key, body string) {
	conn, channel := declareQueues()
	check(channel.Confirm(false))
	confirmation, err := channel.PublishWithDeferredConfirm("", "payments", false, false,
		amqp.Publishing{MessageId: key, Body: []byte(body), DeliveryMode: amqp.Persistent})
	check(err)
	if !confirmation.Wait() {
		log.Fatal("RabbitMQ did not confirm the message")
	}
	check(conn.Close())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
