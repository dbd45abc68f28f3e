package endpoints

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"database/sql"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

var (
	rounds    = flag.Int("rounds", 7, "rounds of BenchmarkMiddleware")
	roundTime = flag.Duration("round-time", 1200*time.Millisecond, "time for each variant in each round")
)

const (
	benchmarkAccounts = 1000
	maxCallers        = 16
)

// Any setting gives MariaDB its durable defaults. SQLite's commits are always durable here.
var durableSettings = map[sqlinbox.Dialect][]string{
	sqlinbox.Postgres: {"fsync=on"},
	sqlinbox.MySQL:    {"innodb-flush-log-at-trx-commit=1"},
}

// BenchmarkMiddleware compares the middleware with a hand-written transaction that claims the key, makes
// the same change and stores the response. Requests have new keys and use loopback HTTP, and commits are
// durable. The variants take turns, and the results are medians over the rounds. Use -benchtime 1x.
func BenchmarkMiddleware(b *testing.B) {
	for _, dialect := range dialects {
		b.Run(string(dialect), func(b *testing.B) {
			d := startDeposits(b, dialect)
			for _, callers := range []int{1, maxCallers} {
				b.Run(fmt.Sprint("callers=", callers), func(b *testing.B) { d.compare(b, callers) })
			}
			require.Equal(b, []int64{d.sent.Load()}, column[int64](b, d.database, "SELECT SUM(cents) FROM accounts"))
		})
	}
}

// deposits serves both variants of an endpoint from one connection pool.
type deposits struct {
	*database
	url    string
	client *http.Client
	sent   atomic.Int64
	update string
	// The middleware also prepares its own statements.
	claim, load, save *sql.Stmt
}

func startDeposits(b *testing.B, dialect sqlinbox.Dialect) *deposits {
	d := &deposits{database: startDatabase(b, dialect, durableSettings[dialect]...),
		client: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: maxCallers}, Timeout: patience}}
	d.db.SetMaxIdleConns(2 * maxCallers)
	if dialect == sqlinbox.SQLite { // Otherwise the hand-written variant would sleep in SQLite's busy handler.
		d.db.SetMaxOpenConns(1)
	}
	d.createTables(b)
	inbox, err := sqlinbox.Open(b.Context(), d.db, dialect, "deposits")
	require.NoError(b, err)
	mux := http.NewServeMux()
	mux.Handle("POST /by-hand", created(d.depositByHand))
	mux.Handle("POST /middleware", sqlidempotent.Middleware{Inbox: inbox, Principal: principal}.Wrap(
		created(func(r *http.Request, body []byte) ([]byte, error) {
			return d.deposit(r.Context(), sqlidempotent.Tx(r.Context()), body)
		})))
	server := httptest.NewServer(mux)
	b.Cleanup(server.Close)
	d.url = server.URL
	d.checkReplay(b, "/by-hand")
	d.checkReplay(b, "/middleware")
	return d
}

func (d *deposits) createTables(b *testing.B) {
	binary, claim := "blob", "INSERT INTO requests VALUES (?, ?, ?, NULL, ?) ON CONFLICT DO NOTHING"
	switch d.Dialect {
	case sqlinbox.Postgres:
		binary = "bytea"
	case sqlinbox.MySQL:
		claim = "INSERT IGNORE INTO requests VALUES (?, ?, ?, NULL, ?)"
	}
	d.createAccounts(b, benchmarkAccounts)
	d.exec(b, fmt.Sprintf(`CREATE TABLE requests (principal varchar(255), request_key varchar(255), fingerprint %s,
		response %[1]s, expires_at bigint, PRIMARY KEY (principal, request_key))`, binary))
	d.exec(b, "CREATE INDEX requests_expiry ON requests (expires_at)")
	d.claim, d.update = d.prepare(b, claim), d.bind("UPDATE accounts SET cents = cents + ? WHERE id = ?")
	d.load = d.prepare(b, "SELECT response FROM requests WHERE principal = ? AND request_key = ? AND fingerprint = ?")
	d.save = d.prepare(b, "UPDATE requests SET response = ? WHERE principal = ? AND request_key = ?")
}

func (d *deposits) prepare(b *testing.B, text string) *sql.Stmt {
	statement, err := d.db.Prepare(d.bind(text))
	require.NoError(b, err)
	return statement
}

// created responds with the result of a function of the request's body.
func created(apply func(*http.Request, []byte) ([]byte, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err == nil {
			body, err = apply(r, body)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusCreated)
		_, _ = w.Write(body) // The caller reports a failure.
	}
}

type executor interface {
	ExecContext(ctx context.Context, statement string, args ...any) (sql.Result, error)
}

func (d *deposits) deposit(ctx context.Context, tx executor, body []byte) ([]byte, error) {
	var t transfer
	if err := json.Unmarshal(body, &t); err != nil {
		return nil, err
	}
	_, err := tx.ExecContext(ctx, d.update, t.Cents, t.To)
	return fmt.Appendf(nil, `{"receipt":%q}`, rand.Text()), err
}

func (d *deposits) depositByHand(r *http.Request, body []byte) (result []byte, err error) {
	ctx, user, key, fingerprint := r.Context(), principal(r), r.Header.Get("Idempotency-Key"), sha256.Sum256(body)
	tx, err := d.db.BeginTx(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer tx.Rollback()
	claim, err := tx.Stmt(d.claim).ExecContext(ctx, user, key, fingerprint[:], time.Now().Add(sqlinbox.DefaultRetention).UnixMilli())
	if err != nil {
		return nil, err
	}
	if inserted, _ := claim.RowsAffected(); inserted == 0 { // All three drivers report the count.
		err = tx.Stmt(d.load).QueryRowContext(ctx, user, key, fingerprint[:]).Scan(&result)
		return result, err
	}
	if result, err = d.deposit(ctx, tx, body); err != nil {
		return nil, err
	}
	if _, err := tx.Stmt(d.save).ExecContext(ctx, result, user, key); err != nil {
		return nil, err
	}
	return result, tx.Commit()
}

func (d *deposits) post(b *testing.B, path, key string, number int64) (result response) {
	body := fmt.Sprintf(`{"to":%d,"cents":1}`, number%benchmarkAccounts)
	request, err := http.NewRequest(http.MethodPost, d.url+path, strings.NewReader(body))
	if err == nil {
		request.Header = http.Header{"Content-Type": {"application/json"}, "Idempotency-Key": {key}}
		result, err = readResponse(d.client.Do(request))
	}
	if err != nil || result.status != http.StatusCreated {
		b.Errorf("%s: %+v: %v", path, result, err)
	}
	return result
}

// checkReplay shows that a variant deduplicates.
func (d *deposits) checkReplay(b *testing.B, path string) {
	key, number := rand.Text(), d.sent.Add(1)
	first := d.post(b, path, key, number)
	require.Equal(b, first, d.post(b, path, key, number))
}

// rate returns the requests per second of one variant in one round.
func (d *deposits) rate(b *testing.B, path string, callers int) float64 {
	before, start := d.sent.Load(), time.Now()
	var running sync.WaitGroup
	for range callers {
		running.Go(func() {
			for time.Since(start) < *roundTime && !b.Failed() {
				d.post(b, path, rand.Text(), d.sent.Add(1))
			}
		})
	}
	running.Wait()
	return float64(d.sent.Load()-before) / time.Since(start).Seconds()
}

func (d *deposits) compare(b *testing.B, callers int) {
	paths, rates := []string{"/by-hand", "/middleware"}, map[string][]float64{}
	for _, path := range paths {
		d.rate(b, path, callers) // This opens the connections, and fills their statement caches.
	}
	var ratios []float64
	for round := range *rounds {
		for _, path := range paths {
			rates[path] = append(rates[path], d.rate(b, path, callers))
		}
		ratios = append(ratios, rates["/middleware"][round]/rates["/by-hand"][round])
		slices.Reverse(paths)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median(rates["/by-hand"]), "by-hand-reqs/s")
	b.ReportMetric(median(rates["/middleware"]), "middleware-reqs/s")
	b.ReportMetric(median(ratios), "ratio")
	b.ReportMetric(slices.Min(ratios), "ratio-min")
	b.ReportMetric(slices.Max(ratios), "ratio-max")
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
