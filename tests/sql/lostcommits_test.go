package integration

import (
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// lossyStream is one consumer's messages from before, during and after a period whose commits are
// lost. The outdated message is stale before that period.
type lossyStream struct {
	consumer                    string
	kept, outdated, lost, later []client.Message
	log                         lockedbuffer.Buffer
}

func newLossyStream(consumer string, first, lost int) *lossyStream {
	var all []client.Message
	for i := range lost + 2*accounts {
		all = append(all, ordered(first+i, fmt.Sprint(i%accounts), uint64(i+2)))
	}
	return &lossyStream{consumer: consumer, kept: all[:accounts], lost: all[accounts:][:lost],
		later: all[accounts+lost:], outdated: []client.Message{ordered(first+len(all), "0", 1)}}
}

// deliver runs a new worker until it has acknowledged the messages.
func (s *lossyStream) deliver(t *testing.T, b *bank, messages ...[]client.Message) {
	inbox, err := sqlinbox.Open(t.Context(), b.db, b.Dialect, s.consumer,
		sqlinbox.WithLogger(slog.New(slog.NewTextHandler(&s.log, nil))))
	require.NoError(t, err)
	requireDeadLetters(t, b.consume(inbox, newQueue(slices.Concat(messages...)...), credit))
}

func (s *lossyStream) staleKeys(b *bank, since time.Time) []string {
	values := strings.NewReplacer("CONSUMER", s.consumer, "FAILOVER_MS", fmt.Sprint(since.UnixMilli()))
	return slices.Concat(b.table(values.Replace(b.runbook("stale keys")))...)
}

// recoverLostCommits follows the runbook for two consumers, of which one continues before its
// rewind. Each loses the n commits that it makes between the calls of diverge and lose.
func recoverLostCommits(t *testing.T, b *bank, n int, diverge, lose func()) {
	stopped, continued := newLossyStream("stopped", 0, n), newLossyStream("continued", 1000, n)
	stopped.deliver(t, b, stopped.kept, stopped.outdated)
	continued.deliver(t, b, continued.kept, continued.outdated)
	diverge()
	stopped.deliver(t, b, stopped.lost)
	continued.deliver(t, b, continued.lost)
	failover := time.Now()
	lose()
	b.requireBalances(slices.Concat(stopped.kept, continued.kept)...)

	continued.deliver(t, b, continued.later)
	require.Empty(t, continued.staleKeys(b, failover), "a lost message has no row before the rewind")
	for _, s := range []*lossyStream{stopped, continued} {
		s.deliver(t, b, s.kept, s.outdated, s.lost, s.later)
	}
	applied := slices.Concat(stopped.kept, stopped.lost, stopped.later, continued.kept, continued.later)
	b.requireBalances(applied...)
	require.Empty(t, stopped.staleKeys(b, failover))

	var keys []string
	var repairs []client.Message
	for _, m := range continued.lost {
		keys, repairs = append(keys, m.Key), append(repairs, client.Message{Key: "repair/" + m.Key, Body: m.Body})
	}
	require.ElementsMatch(t, keys, continued.staleKeys(b, failover))
	continued.deliver(t, b, repairs, repairs[:accounts])
	b.requireBalances(slices.Concat(applied, continued.lost)...)
	require.Contains(t, staleWarningCounts(&continued.log), "10")
}

func staleWarningCounts(log *lockedbuffer.Buffer) (counts []string) {
	warning := regexp.MustCompile(`level=WARN msg="dropped a stale message.* count=(\d+) .*reconcile`)
	for _, match := range warning.FindAllStringSubmatch(log.String(), -1) {
		counts = append(counts, match[1])
	}
	return counts
}

func TestRunbookRecoversFromAnAsynchronousFailover(t *testing.T) {
	t.Parallel()
	pair, err := sqlserver.StartPair()
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, pair.Close()) })
	b := &bank{database: &database{t: t, address: address{Dialect: sqlinbox.Postgres}}}
	connect := func(synchronousCommit string) {
		db, err := sql.Open("pgx", pair.PostgresDSN()+" synchronous_commit="+synchronousCommit)
		require.NoError(t, err)
		db.SetMaxIdleConns(32)
		b.db = b.closing(db)
	}
	connect("on") // The standby gets everything before the lost period, so the loss is exact.
	require.NoError(t, sqlinbox.CreateSchema(t.Context(), b.db, b.Dialect))
	b.createAccounts(accounts)
	recoverLostCommits(t, b, 600, func() {
		pair.LoseStandby()
		connect("local")
	}, func() {
		require.NoError(t, pair.FailOver())
		connect("local")
	})
}

// backupAndRestore returns two steps, each of which replaces the bank's pool.
func (b *bank) backupAndRestore() (backup, restore func()) {
	reconnect := func(errs ...error) {
		require.NoError(b.t, errors.Join(errs...))
		b.db.Close()
		b.db = b.connect(b.address)
	}
	if s := b.server; s != nil {
		return func() { s.Kill(); reconnect(s.Backup(), s.Start()) },
			func() { s.Kill(); reconnect(s.Restore(), s.Start()) }
	}
	// The copy keeps its own name. A cancelled statement can hold the old file open after Close, and
	// SQLite would then apply that file's WAL to the copy.
	copyPath := b.Path + ".backup"
	return func() { b.exec("VACUUM INTO '" + copyPath + "'"); reconnect() },
		func() { b.Path = copyPath; reconnect() }
}

func TestStaleMessagesOfBatchesCauseFewWarnings(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		s := newLossyStream(consumer, 0, 24)
		inbox := b.open(sqlinbox.WithLogger(slog.New(slog.NewTextHandler(&s.log, nil))))
		q := newQueue(slices.Concat(s.later, s.lost)...)
		b.startBatches(inbox, q, creditAll(nil))
		b.await("the acknowledgements", q.drained)
		require.ElementsMatch(t, []string{"1", "10"}, staleWarningCounts(&s.log))
	})
}
