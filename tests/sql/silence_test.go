package integration

import (
	"database/sql"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

const mysqlTimeouts = "timeout=10s&readTimeout=60s&writeTimeout=60s"

func TestGuideShowsTheTestedTimeouts(t *testing.T) {
	guide := doctest.Read(t, "docs/sql/go.md")
	require.Contains(t, guide, mysqlTimeouts)
	require.Contains(t, guide, "kvpgx.LimitReads(")
}

// proxiedWorker is a kind of worker that reaches its database through a proxy.
type proxiedWorker struct {
	dialect          sqlinbox.Dialect
	batches, pgxPool bool
}

var proxiedWorkers = map[string]proxiedWorker{
	"postgres": {dialect: sqlinbox.Postgres},
	"batches":  {dialect: sqlinbox.Postgres, batches: true},
	"pgxpool":  {dialect: sqlinbox.Postgres, pgxPool: true},
	"mysql":    {dialect: sqlinbox.MySQL},
}

// connect sets the guide's timeouts to the given value. The server ends an abandoned transaction.
func (w proxiedWorker) connect(b *bank, timeout time.Duration) (*sql.DB, *sqlserver.Proxy) {
	if w.dialect == sqlinbox.MySQL {
		proxy := sqlserver.StartProxy(b.t, b.server.Socket())
		db, err := sql.Open("mysql", fmt.Sprintf("root@tcp(%s)/%s?wait_timeout=2&%s",
			proxy.Addr, b.Name, strings.ReplaceAll(mysqlTimeouts, "60s", timeout.String())))
		require.NoError(b.t, err)
		return b.closing(db), proxy
	}
	proxy := sqlserver.StartProxy(b.t, b.server.Dir+"/.s.PGSQL.5432")
	config, err := pgxpool.ParseConfig("postgres://postgres@" + proxy.Addr +
		"/postgres?sslmode=disable&idle_in_transaction_session_timeout=2s&pool_ping_timeout=1s&search_path=" + b.Name)
	require.NoError(b.t, err)
	kvpgx.LimitReads(config.ConnConfig, timeout)
	if !w.pgxPool {
		return b.closing(stdlib.OpenDB(*config.ConnConfig)), proxy
	}
	pool, err := pgxpool.NewWithConfig(b.t.Context(), config)
	require.NoError(b.t, err)
	b.t.Cleanup(pool.Close)
	return b.closing(stdlib.OpenDBFromPool(pool)), proxy
}

// start returns the queue of a worker that has applied payment 0. One failure dead-letters a message.
func (w proxiedWorker) start(b *bank, db *sql.DB, options ...sqlinbox.Option) *queue {
	var inbox *sqlinbox.Inbox
	b.await("the inbox", func() bool { // The short timeouts can expire on a busy machine.
		var err error
		inbox, err = sqlinbox.Open(b.t.Context(), db, b.Dialect, consumer, append(options, sqlinbox.WithMaxAttempts(1))...)
		return err == nil
	})
	q := newQueue(payment(0))
	if w.batches {
		b.startBatches(inbox, q, creditAll(nil))
	} else {
		b.start(inbox, q, credit)
	}
	b.await("the first acknowledgement", q.drained)
	return q
}

// The cases mostly wait, so they all run at once, whatever the limit on parallel tests.
func TestSilentlyDroppedConnectionsAreReplaced(t *testing.T) {
	skipWithoutDatabase(t, serverDialects)
	t.Parallel()
	var cases sync.WaitGroup
	defer cases.Wait()
	for name, w := range proxiedWorkers {
		run := func(moment string, timeout time.Duration, triggers ...string) {
			cases.Go(func() { t.Run(name+"/"+moment, func(t *testing.T) { w.testSilence(t, timeout, triggers) }) })
		}
		run("handler", time.Second, "update accounts")
		run("commit", time.Second, "update accounts", choose(w.dialect == sqlinbox.MySQL, "\x03commit", "commit\x00"))
		if !w.pgxPool {
			run("idle, without a driver timeout", time.Hour, "")
		}
	}
}

func (w proxiedWorker) testSilence(t *testing.T, timeout time.Duration, triggers []string) {
	b := &bank{database: newDatabase(t, w.dialect, sharedServers[w.dialect])}
	require.NoError(t, sqlinbox.CreateSchema(t.Context(), b.db, b.Dialect))
	b.createAccounts(accounts)
	db, proxy := w.connect(b, timeout)
	q := w.start(b, db)
	proxy.SilenceAt(triggers...)
	q.publish(payments(3)[1:]...)
	b.await("the acknowledgements", q.drained)
	require.Equal(t, 1, proxy.Silences())
	requireDeadLetters(t, q)
	b.requireBalances(payments(3)...)
}

func TestCommitThatTimesOutIsNotAcknowledged(t *testing.T) {
	skipWithoutDatabase(t, serverDialects)
	t.Parallel()
	for _, name := range []string{"batches", "mysql"} { // After the batch, its messages run as in Run.
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := proxiedWorkers[name]
			b := ownBank(t, w.dialect)
			b.exec("CREATE TABLE probe (n integer)", "INSERT INTO probe VALUES (0)")
			w.testAbsentStandby(t, b)
		})
	}
}

func (w proxiedWorker) testAbsentStandby(t *testing.T, b *bank) {
	var attempts atomic.Int64
	db, _ := w.connect(b, time.Second)
	q := w.start(b, db, sqlinbox.WithObserver(func(consume.Decision) { attempts.Add(1) }))
	server := synchronous[b.Dialect]
	b.exec(server.require...)
	defer b.exec(server.ignore...)
	if b.Dialect == sqlinbox.Postgres {
		b.awaitSynchronousCommits()
	}
	attempts.Store(0)
	q.publish(payments(3)[1:]...)
	b.await("two attempts for each message", func() bool { return attempts.Load() >= 4 || q.drained() })
	q.mu.Lock()
	acknowledged := q.acked
	q.mu.Unlock()
	require.Equal(t, 1, acknowledged)
	b.exec(server.ignore...)
	b.await("the acknowledgements", q.drained)
	requireDeadLetters(t, q)
	b.requireBalances(payments(3)...)
}
