package integration

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

const (
	consumer = "payments"
	accounts = 8
	patience = 2 * time.Minute
)

// bank is a database with the inbox's tables and some accounts.
type bank struct {
	*database

	mu        sync.Mutex
	decisions map[string]int // by status
}

// onEach runs a test in parallel on each of the databases.
func onEach(t *testing.T, dialects []sqlinbox.Dialect, test func(*testing.T, *bank)) {
	t.Parallel()
	exclusively(t, dialects, test)
}

// exclusively is like onEach, but no other test uses the servers at the same time.
func exclusively(t *testing.T, dialects []sqlinbox.Dialect, test func(*testing.T, *bank)) {
	skipWithoutDatabase(t, dialects)
	for _, dialect := range dialects {
		t.Run(string(dialect), func(t *testing.T) {
			t.Parallel()
			b := &bank{database: newDatabase(t, dialect, sharedServers[dialect]), decisions: map[string]int{}}
			require.NoError(t, sqlinbox.CreateSchema(t.Context(), b.db, dialect))
			b.createAccounts(accounts)
			test(t, b)
		})
	}
}

func (d *database) createAccounts(n int) {
	values := "(0, 0)"
	for id := 1; id < n; id++ {
		values += fmt.Sprintf(", (%d, 0)", id)
	}
	d.exec("CREATE TABLE accounts (id integer PRIMARY KEY, balance bigint NOT NULL)", "INSERT INTO accounts VALUES "+values)
}

// payment returns a message that credits one of the accounts with an amount of its own.
func payment(i int) client.Message {
	return client.Message{Key: fmt.Sprint("payment-", i), Body: fmt.Appendf(nil, "%d %d", i%accounts, 1000+i)}
}

func payments(n int) (list []client.Message) {
	for i := range n {
		list = append(list, payment(i))
	}
	return list
}

func parse(m client.Message) (account, amount int64) {
	if _, err := fmt.Sscan(string(m.Body), &account, &amount); err != nil {
		panic(err)
	}
	return account, amount
}

// credit is not idempotent, so a balance shows every repeated or lost message.
func credit(ctx context.Context, tx *sql.Tx, m client.Message) ([]byte, error) {
	account, amount := parse(m)
	_, err := tx.ExecContext(ctx, fmt.Sprintf("UPDATE accounts SET balance = balance + %d WHERE id = %d", amount, account))
	return []byte("credited " + m.Key), err
}

// creditThen returns a handler that calls after when it has made its change.
func creditThen(after func(*sql.Tx, client.Message) error) sqlinbox.Handler {
	return func(ctx context.Context, tx *sql.Tx, m client.Message) ([]byte, error) {
		result, err := credit(ctx, tx, m)
		if err != nil {
			return nil, err
		}
		return result, after(tx, m)
	}
}

func execute(tx *sql.Tx, statement string) error {
	_, err := tx.Exec(statement)
	return err
}

// requireBalances checks that exactly these messages were applied.
func (b *bank) requireBalances(applied ...client.Message) {
	b.t.Helper()
	var want, got [accounts]int64
	for _, m := range applied {
		account, amount := parse(m)
		want[account] += amount
	}
	for id := range got {
		got[id] = b.number(fmt.Sprint("SELECT balance FROM accounts WHERE id = ", id))
	}
	require.Equal(b.t, want, got, "balances")
}

func (b *bank) rows(table string) int64 {
	return b.number("SELECT COUNT(*) FROM kvonce_inbox_" + table)
}

// testOutput discards what the middleware's background cleanup logs after the test has ended.
type testOutput struct {
	mu sync.Mutex
	to io.Writer
}

func outputUntilEnd(t testing.TB) *testOutput {
	o := &testOutput{to: t.Output()}
	t.Cleanup(func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.to = io.Discard
	})
	return o
}

func (o *testOutput) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.to.Write(p)
}

func (b *bank) open(options ...sqlinbox.Option) *sqlinbox.Inbox { return b.openOn(b.db, options...) }

func (b *bank) openOn(db *sql.DB, options ...sqlinbox.Option) *sqlinbox.Inbox {
	b.t.Helper()
	inbox, err := sqlinbox.Open(b.t.Context(), db, b.Dialect, consumer, slices.Concat([]sqlinbox.Option{
		sqlinbox.WithLogger(slog.New(slog.NewTextHandler(outputUntilEnd(b.t), nil))),
		sqlinbox.WithBackoff(time.Millisecond, 10*time.Millisecond),
		sqlinbox.WithObserver(func(d client.Decision) {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.decisions[d.Status]++
		}),
	}, options)...)
	require.NoError(b.t, err)
	return inbox
}

// observed returns how often the bank's inboxes reported a status.
func (b *bank) observed(status string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.decisions[status]
}

func (b *bank) await(what string, condition func() bool) {
	b.t.Helper()
	for deadline := time.Now().Add(patience); !condition(); time.Sleep(2 * time.Millisecond) {
		require.False(b.t, b.t.Failed(), "the test failed while it waited for %s", what)
		require.True(b.t, time.Now().Before(deadline), "timed out waiting for %s", what)
	}
}

// start runs a worker until the test ends or stop is called.
func (b *bank) start(inbox *sqlinbox.Inbox, q *queue, h sqlinbox.Handler, options ...client.RunOption) (stop func()) {
	ctx, cancel := context.WithCancel(b.t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(b.t, inbox.Run(ctx, q, h, options...)) })
	stop = func() {
		cancel()
		running.Wait()
	}
	b.t.Cleanup(stop)
	return stop
}

// consume runs a worker until it has acknowledged every message.
func (b *bank) consume(inbox *sqlinbox.Inbox, q *queue, h sqlinbox.Handler, options ...client.RunOption) *queue {
	b.t.Helper()
	defer b.start(inbox, q, h, options...)()
	b.await("the acknowledgements", q.drained)
	return q
}

// once calls Once in a transaction of its own, and commits even after an error.
func (b *bank) once(inbox *sqlinbox.Inbox, m client.Message, h sqlinbox.Handler) (client.Receipt, error) {
	b.t.Helper()
	tx := b.begin()
	receipt, err := inbox.Once(b.t.Context(), tx, m, h)
	require.NoError(b.t, tx.Commit())
	return receipt, err
}

// awaitBlocked waits until a statement on one of the inbox's tables waits for the test's
// transaction.
func (b *bank) awaitBlocked(table string) {
	b.t.Helper()
	statement := "'INSERT INTO kvonce_inbox_" + table + "%'"
	b.await("a blocked statement", func() bool {
		switch b.Dialect {
		case sqlinbox.Postgres:
			return b.number(`SELECT COUNT(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'
				AND application_name = current_schema AND query LIKE `+statement) > 0
		case sqlinbox.MySQL:
			return b.number("SELECT COUNT(*) FROM information_schema.processlist WHERE db = DATABASE() AND info LIKE "+statement) > 0
		}
		return b.db.Stats().InUse > 1
	})
}

func requireDeadLetters(t testing.TB, q *queue, reasons ...error) {
	t.Helper()
	letters := q.deadLetters()
	require.Len(t, letters, len(reasons))
	for i, reason := range reasons {
		require.ErrorIs(t, letters[i].reason, reason)
	}
}
