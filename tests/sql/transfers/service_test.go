package transfers

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/broker/internal/conformance/rabbitdriver"
	"github.com/kvonce/kvonce/broker/kvkafka"
	"github.com/kvonce/kvonce/broker/kvrabbitmq"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

const serviceVariable = "KVONCE_TEST_SERVICE"

func TestMain(m *testing.M) {
	settings := os.Getenv(serviceVariable)
	if settings == "" && os.Getenv(roleVariable) == "" {
		os.Exit(m.Run())
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // The pipe closes when the test ends.
		os.Exit(1)
	}()
	if settings == "" {
		log.Fatal(runFailoverProgram(context.Background()))
	}
	var s service
	err := json.Unmarshal([]byte(settings), &s)
	for ; err == nil || errors.Is(err, consume.ErrUnavailable); time.Sleep(100 * time.Millisecond) {
		err = s.run(context.Background())
	}
	log.Fatal(err)
}

// service is the configuration of one process.
type service struct {
	Role     string // debit, relay or credit
	Database database
	Broker   broker
	Journal  string // the file in which relays record each event before they publish it
}

func (s service) run(ctx context.Context) error {
	db, err := sql.Open(s.Database.Driver, s.Database.DSN)
	if err != nil {
		return err
	}
	defer db.Close()
	db.SetMaxIdleConns(16)
	outbox, err := sqloutbox.Open(ctx, db, s.Database.Dialect, "transfers")
	if err != nil {
		return err
	}
	if s.Role == "relay" {
		return s.relay(ctx, outbox)
	}
	inbox, err := sqlinbox.Open(ctx, db, s.Database.Dialect, s.Role, sqlinbox.WithBackoff(time.Millisecond, time.Second))
	if err != nil {
		return err
	}
	source, err := s.Broker.source(s.Role)
	if err != nil {
		return err
	}
	handler := credit
	if s.Role == "debit" {
		handler = debit(outbox)
	}
	return inbox.Run(ctx, source, handler)
}

func (s service) relay(ctx context.Context, outbox *sqloutbox.Outbox) error {
	journal, err := os.OpenFile(s.Journal, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	publish, _, err := s.Broker.publisher()
	if err != nil {
		return err
	}
	return outbox.Relay(ctx, journaled(journal, publish))
}

// journaled records each attempt, and fails some of them.
func journaled(journal io.Writer, publish sqloutbox.Publisher) sqloutbox.Publisher {
	return func(ctx context.Context, e sqloutbox.Event) error {
		if _, err := fmt.Fprintf(journal, "\n%s", e.Body); err != nil {
			return err
		}
		if rand.N(100) == 0 {
			return errors.New("injected failure")
		}
		return publish(ctx, e)
	}
}

// entry is a transfer in one service's ledger.
type entry struct {
	Account, Cents int64 // Cents also identifies the transfer.
	Position       int64 // within the account, as each service counts it
	Attempt        int64 // differs for each transaction of the debiting service
}

func debit(outbox *sqloutbox.Outbox) sqlinbox.Handler {
	return func(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
		var e entry
		if err := json.Unmarshal(m.Body, &e); err != nil {
			return nil, err
		}
		e.Attempt = rand.Int64()
		if err := e.book(ctx, tx, -1); err != nil {
			return nil, err
		}
		body, _ := json.Marshal(e)
		event := sqloutbox.Event{Key: m.Key + "/debited", Topic: "credit", OrderKey: fmt.Sprint(e.Account), Body: body}
		err := outbox.Add(ctx, tx, event)
		if err == nil && rand.N(10) == 0 {
			err = errors.New("injected rollback")
		}
		return nil, err
	}
}

func credit(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
	var e entry
	if err := json.Unmarshal(m.Body, &e); err != nil {
		return nil, err
	}
	return nil, e.book(ctx, tx, 1)
}

// book is not idempotent. It sets the entry's position.
func (e *entry) book(ctx context.Context, tx *sql.Tx, sign int64) error {
	_, err := tx.ExecContext(ctx,
		fmt.Sprintf("UPDATE accounts SET cents = cents + %d, entries = entries + 1 WHERE id = %d", sign*e.Cents, e.Account))
	if err == nil {
		err = tx.QueryRowContext(ctx, fmt.Sprint("SELECT entries FROM accounts WHERE id = ", e.Account)).Scan(&e.Position)
	}
	if err == nil {
		_, err = tx.ExecContext(ctx,
			fmt.Sprintf("INSERT INTO entries VALUES (%d, %d, %d, %d)", e.Account, e.Cents, e.Position, e.Attempt))
	}
	return err
}

// broker has the queues "debit" and "credit".
type broker struct {
	Kafka    []string
	RabbitMQ string
	kill     func(whileDown func())
}

func (b broker) publisher() (_ sqloutbox.Publisher, disconnect func(), _ error) {
	if b.RabbitMQ != "" {
		p := kvrabbitmq.NewPublisher(rabbitdriver.Dial(b.RabbitMQ), "")
		return p.Publish, p.Close, nil
	}
	kafka, err := kgo.NewClient(kgo.SeedBrokers(b.Kafka...))
	if err != nil {
		return nil, nil, err
	}
	publish, err := kvkafka.NewPublisher(kafka)
	return publish, kafka.Close, err
}

func (b broker) source(queue string) (consume.Source, error) {
	if b.RabbitMQ != "" {
		return kvrabbitmq.NewSource(kvrabbitmq.Config{Dial: rabbitdriver.Dial(b.RabbitMQ), Queue: queue,
			DeadLetterQueue: queue + rabbitdriver.DeadSuffix, MaxRedeliveries: -1,
			Key: kvrabbitmq.EventKey, OrderKey: kvrabbitmq.EventOrderKey}), nil
	}
	kafka, err := kgo.NewClient(kvkafka.ClientOptions(append(kafkadriver.FastOptions(),
		kgo.SeedBrokers(b.Kafka...), kgo.ConsumerGroup(queue), kgo.SessionTimeout(4*time.Second))...)...)
	return kvkafka.NewSource(kvkafka.Config{Client: kafka, Topics: []string{queue},
		DeadLetterTopic: queue + kafkadriver.DeadSuffix, Key: kvkafka.EventKey}), err
}
