// Command timedinbox applies generated messages to PostgreSQL, and prints their rate.
package main

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

const accounts = 1000

var (
	dsn         = flag.String("dsn", "", "the connection string")
	mode        = flag.String("mode", "run", "run, batch or hand")
	concurrency = flag.Int("concurrency", 16, "messages in flight")
	count       = flag.Int("messages", 1000, "distinct messages; every tenth delivery is a duplicate")
	failEvery   = flag.Int("fail", 0, "if positive, one in this many messages fails twice")
	poolLimit   = flag.Int("pool", 0, "if positive, the pool's limit")

	modes    = map[string]func(context.Context, *sql.DB, *source) error{"run": run, "batch": runBatch, "hand": runByHand}
	failures sync.Map
)

func main() {
	flag.Parse()
	db, err := sql.Open("pgx", *dsn)
	if err != nil {
		log.Fatal(err)
	}
	db.SetMaxIdleConns(*concurrency + 1)
	db.SetMaxOpenConns(*poolLimit)
	ctx, cancel := context.WithCancel(context.Background())
	s := newSource(cancel)
	start := time.Now()
	if err := modes[*mode](ctx, db, s); err != nil {
		log.Fatal(err)
	}
	fmt.Println(float64(len(s.messages)) / s.end.Sub(start).Seconds())
}

func open(ctx context.Context, db *sql.DB) (*sqlinbox.Inbox, error) {
	return sqlinbox.Open(ctx, db, sqlinbox.Postgres, "payments", sqlinbox.WithLogger(slog.New(slog.DiscardHandler)),
		sqlinbox.WithBackoff(time.Millisecond, time.Millisecond))
}

func run(ctx context.Context, db *sql.DB, s *source) error {
	inbox, err := open(ctx, db)
	if err != nil {
		return err
	}
	return inbox.Run(ctx, s, credit, consume.WithConcurrency(*concurrency))
}

func credit(ctx context.Context, tx *sql.Tx, m consume.Message) ([]byte, error) {
	_, err := tx.ExecContext(ctx, "UPDATE accounts SET balance = balance + 1 WHERE id = $1", number(m)%accounts)
	return []byte("paid"), errors.Join(err, failure(m))
}

func number(m consume.Message) int {
	n, _ := strconv.Atoi(string(m.Body))
	return n
}

// failure spreads the failing messages over all accounts.
func failure(m consume.Message) error {
	if n := number(m); *failEvery == 0 || (n+n/accounts)%*failEvery != 0 {
		return nil
	}
	if calls, _ := failures.LoadOrStore(m.Key, new(atomic.Int64)); calls.(*atomic.Int64).Add(1) > 2 {
		return nil
	}
	return errors.New("failed")
}

// source delivers each message once, and cancels the worker after the last acknowledgement.
type source struct {
	messages []consume.Message
	next     int
	acked    atomic.Int64
	end      time.Time
	cancel   context.CancelFunc
}

func newSource(cancel context.CancelFunc) *source {
	s := &source{cancel: cancel}
	for n := range *count {
		s.messages = append(s.messages, consume.Message{Key: rand.Text(), Body: []byte(strconv.Itoa(n))})
		if size := len(s.messages); size%10 == 9 {
			s.messages = append(s.messages, s.messages[max(0, size-302)])
		}
	}
	return s
}

func (s *source) Receive(ctx context.Context, limit int) (envelopes []consume.Envelope, _ error) {
	if s.next == len(s.messages) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	for ; s.next < len(s.messages) && len(envelopes) < limit; s.next++ {
		m := s.messages[s.next]
		envelopes = append(envelopes, consume.Envelope{Message: m, OrderKey: strconv.Itoa(number(m) % accounts), Settler: s})
	}
	return envelopes, nil
}

func (s *source) Ack(context.Context) error {
	if int(s.acked.Add(1)) == len(s.messages) {
		s.end = time.Now()
		s.cancel()
	}
	return nil
}

func (*source) Open(context.Context, consume.SourceConfig) error { return nil }
func (*source) Close(context.Context) error                      { return nil }
func (*source) Heartbeat(context.Context) error                  { return nil }
func (*source) Release(context.Context) error                    { return nil }
func (*source) DeadLetter(_ context.Context, reason error) error { panic(reason) }
