package integration

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"database/sql"
	"flag"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

var (
	storedKeys = flag.Int("keys", 5_000_000, "keys in the full table of BenchmarkRun")
	perRound   = flag.Int("messages", 20_000, "messages for each variant in each round of a benchmark")
	rounds     = flag.Int("rounds", 5, "rounds of a benchmark")
)

const benchmarkAccounts = 1000

// fill stores n keys, numbered from first. Their expiry times start at expiry and increase by step.
func (d *database) fill(first, n int, expiry, step int64) {
	const columns = "INSERT INTO kvonce_inbox_messages (id, consumer, message_key, fingerprint, state, token, result, expires_at) "
	template := map[sqlinbox.Dialect]string{
		sqlinbox.Postgres: columns + `SELECT sha256(int8send(i)), 'payments', convert_to('stored-payment-' || i, 'UTF8'),
			sha256(int8send(-i)), 'done', '0123456789abcdef', 'paid', %[3]d + (i - %[1]d) * %[4]d
			FROM generate_series(%[1]d::bigint, %[2]d) i`,
		sqlinbox.MySQL: columns + `SELECT UNHEX(SHA2(seq, 256)), 'payments', CONCAT('stored-payment-', seq),
			UNHEX(SHA2(seq, 256)), 'done', '0123456789abcdef', 'paid', %[3]d + (seq - %[1]d) * %[4]d FROM (
			WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 999)
			SELECT %[1]d + 1000 * high.i + low.i AS seq FROM n high, n low WHERE 1000 * high.i + low.i <= %[2]d - %[1]d) numbers`,
		sqlinbox.SQLite: "WITH RECURSIVE n(i) AS (SELECT %[1]d UNION ALL SELECT i + 1 FROM n WHERE i < %[2]d) " + columns +
			`SELECT randomblob(32), 'payments', 'stored-payment-' || i, randomblob(32), 'done', randomblob(16), 'paid',
			%[3]d + (i - %[1]d) * %[4]d FROM n`,
	}[d.Dialect]
	for done := 0; done < n; done += 500_000 {
		d.exec(fmt.Sprintf(template, first+done, first+min(done+500_000, n)-1, expiry+int64(done)*step, step))
	}
}

// BenchmarkRun compares Run with a hand-written inbox transaction, and with itself on a full table
// from which cleanup is deleting. Every commit calls fsync. The variants take turns, and the
// results are medians over the rounds. Use -benchtime 1x, and the flags above to choose the sizes.
func BenchmarkRun(b *testing.B) { onDurableServers(b, compare) }

func onDurableServers(b *testing.B, run func(*testing.B, sqlinbox.Dialect, func() (*sqlserver.Server, error))) {
	servers := map[sqlinbox.Dialect]func() (*sqlserver.Server, error){
		sqlinbox.Postgres: func() (*sqlserver.Server, error) {
			return sqlserver.StartPostgres("fsync=on", "shared_buffers=2GB", "max_wal_size=8GB")
		},
		sqlinbox.MySQL: func() (*sqlserver.Server, error) {
			return sqlserver.StartSelected("innodb-buffer-pool-size=2G", "innodb-log-file-size=1G")
		},
	}
	for _, dialect := range allDialects {
		b.Run(string(dialect), func(b *testing.B) {
			run(b, dialect, sync.OnceValues(func() (*sqlserver.Server, error) {
				s, err := servers[dialect]()
				if err == nil {
					b.Cleanup(func() { assert.NoError(b, s.Close()) })
				}
				return s, err
			}))
		})
	}
}

func compare(b *testing.B, dialect sqlinbox.Dialect, server func() (*sqlserver.Server, error)) {
	byHand, empty, full := newWorkload(b, dialect, server), newWorkload(b, dialect, server), newWorkload(b, dialect, server)
	// The keys expire in the order in which they were stored, starting tomorrow.
	tomorrow := time.Now().Add(24 * time.Hour).UnixMilli()
	backlog := 2 * *perRound
	full.fill(0, *storedKeys+*rounds*backlog, tomorrow, 1)
	if dialect == sqlinbox.Postgres {
		full.exec("VACUUM ANALYZE kvonce_inbox_messages", "CHECKPOINT")
	}
	results := map[string][]float64{}
	for round := range *rounds {
		handRate, emptyRate := byHand.measure(byHand.applyByHand), empty.measure(empty.run)
		full.exec(fmt.Sprintf("UPDATE kvonce_inbox_messages SET expires_at = expires_at - %d WHERE expires_at BETWEEN %[1]d AND %d",
			tomorrow, tomorrow+int64((round+1)*backlog)-1))
		expired := fmt.Sprint("SELECT COUNT(*) FROM kvonce_inbox_messages WHERE expires_at < ", tomorrow)
		before := full.number(expired)
		fullRate := full.measure(full.run)
		for unit, value := range map[string]float64{
			"by-hand-msgs/s": handRate, "empty-msgs/s": emptyRate, "full-msgs/s": fullRate,
			"empty/by-hand": emptyRate / handRate, "full/empty": fullRate / emptyRate,
			"deleted/msg": float64(before-full.number(expired)) / float64(*perRound),
		} {
			results[unit] = append(results[unit], value)
		}
	}
	b.ReportMetric(0, "ns/op")
	for unit, values := range results {
		slices.Sort(values)
		b.ReportMetric(values[len(values)/2], unit)
	}
	b.Logf("empty/by-hand %.2f, full/empty %.2f", results["empty/by-hand"], results["full/empty"])
}

// workload applies messages whose handler is one UPDATE.
type workload struct {
	*database
	concurrency                int
	update, insertKey, saveKey string
	outbox                     *sqloutbox.Outbox // if set, the handler also adds an event
}

func newWorkload(b *testing.B, dialect sqlinbox.Dialect, server func() (*sqlserver.Server, error)) *workload {
	w := &workload{database: newDatabase(b, dialect, server), concurrency: 16,
		update:    "UPDATE accounts SET balance = balance + 1 WHERE id = $1",
		insertKey: "INSERT INTO inbox VALUES ('payments', $1, $2, NULL, $3) ON CONFLICT DO NOTHING",
		saveKey:   "UPDATE inbox SET result = $1 WHERE consumer = 'payments' AND message_key = $2"}
	w.Durable, w.Plain = true, true
	w.db = w.connect(w.address)
	switch dialect {
	case sqlinbox.SQLite:
		w.concurrency = 1
	case sqlinbox.MySQL:
		r := strings.NewReplacer("$1", "?", "$2", "?", "$3", "?", "ON CONFLICT DO NOTHING", "ON DUPLICATE KEY UPDATE result = result")
		w.update, w.insertKey, w.saveKey = r.Replace(w.update), r.Replace(w.insertKey), r.Replace(w.saveKey)
	}
	require.NoError(b, sqlinbox.CreateSchema(b.Context(), w.db, dialect))
	w.createAccounts(benchmarkAccounts)
	w.exec(fmt.Sprintf(`CREATE TABLE inbox (consumer varchar(100), message_key varchar(255), fingerprint %s NOT NULL,
		result %[1]s, expires_at bigint NOT NULL, PRIMARY KEY (consumer, message_key))`,
		choose(dialect == sqlinbox.Postgres, "bytea", "blob")), "CREATE INDEX inbox_expiry ON inbox (expires_at)")
	return w
}

// measure returns messages per second. The keys are random, like UUIDs.
func (w *workload) measure(apply func([]client.Message) time.Duration) float64 {
	messages := make([]client.Message, *perRound)
	for i := range messages {
		messages[i] = client.Message{Key: rand.Text(), Body: fmt.Appendf(nil, "%d 1", i%benchmarkAccounts)}
	}
	const total = "SELECT SUM(balance) FROM accounts"
	before := w.number(total)
	elapsed := apply(messages)
	require.EqualValues(w.t, len(messages), w.number(total)-before)
	return float64(len(messages)) / elapsed.Seconds()
}

func (w *workload) handle(ctx context.Context, tx *sql.Tx, m client.Message) ([]byte, error) {
	account, _ := parse(m)
	_, err := tx.ExecContext(ctx, w.update, account)
	if err == nil && w.outbox != nil {
		err = w.outbox.Add(ctx, tx, sqloutbox.Event{Key: m.Key, Topic: "payments", OrderKey: fmt.Sprint(account), Body: eventBody})
	}
	return []byte("paid"), err
}

func (w *workload) run(messages []client.Message) time.Duration {
	ctx, cancel := context.WithCancel(w.t.Context())
	defer cancel()
	var remaining atomic.Int64
	remaining.Store(int64(len(messages)))
	var end time.Time
	inbox, err := sqlinbox.Open(ctx, w.db, w.Dialect, consumer, sqlinbox.WithLogger(slog.New(slog.NewTextHandler(w.t.Output(), nil))),
		sqlinbox.WithObserver(func(d client.Decision) {
			if d.Status == "processed" && remaining.Add(-1) == 0 {
				end = time.Now()
				cancel()
			}
		}))
	require.NoError(w.t, err)
	q := newQueue(messages...)
	start := time.Now()
	require.NoError(w.t, inbox.Run(ctx, q, w.handle))
	return end.Sub(start)
}

func (w *workload) applyByHand(messages []client.Message) time.Duration {
	return w.inLoops(w.transactByHand)(messages)
}

// inLoops returns a function that shares its messages among concurrent loops.
func (w *workload) inLoops(apply func(context.Context, client.Message) error) func([]client.Message) time.Duration {
	return func(messages []client.Message) time.Duration {
		var next atomic.Int64
		var workers sync.WaitGroup
		start := time.Now()
		for range w.concurrency {
			workers.Go(func() {
				for i := int(next.Add(1)); i <= len(messages); i = int(next.Add(1)) {
					assert.NoError(w.t, apply(w.t.Context(), messages[i-1]))
				}
			})
		}
		workers.Wait()
		return time.Since(start)
	}
}

func (w *workload) transactByHand(ctx context.Context, m client.Message) error {
	tx, err := w.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	fingerprint := sha256.Sum256(m.Body)
	inserted, err := tx.ExecContext(ctx, w.insertKey, m.Key, fingerprint[:], time.Now().Add(sqlinbox.DefaultRetention).UnixMilli())
	if err != nil {
		return err
	}
	if rows, err := inserted.RowsAffected(); rows == 0 {
		return err
	}
	result, err := w.handle(ctx, tx, m)
	if err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, w.saveKey, result, m.Key); err != nil {
		return err
	}
	return tx.Commit()
}
