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

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/kvpgx"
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

// BenchmarkMiddleware compares the middleware with a hand-written transaction that claims the key,
// makes the same change and stores the response. Requests have new keys and use loopback HTTP, and
// commits are durable. It also compares Join with Tx, and Join's reads outside a request with the
// pool's. The variants take turns, and the results are medians over the rounds. Use -benchtime 1x.
func BenchmarkMiddleware(b *testing.B) {
	for _, dialect := range dialects {
		b.Run(string(dialect), func(b *testing.B) {
			d := startDeposits(b, dialect)
			for _, callers := range []int{1, maxCallers} {
				for _, c := range d.comparisons {
					b.Run(fmt.Sprintf("callers=%d/%s", callers, c.name), func(b *testing.B) { c.run(b, callers) })
				}
			}
			require.Equal(b, []int64{d.sent.Load()}, column[int64](b, d.database, "SELECT SUM(cents) FROM accounts"))
		})
	}
}

// deposits serves the variants of an endpoint. Those of one comparison share a connection pool.
type deposits struct {
	*database
	comparisons []comparison
	mux         *http.ServeMux
	url         string
	client      *http.Client
	sent        atomic.Int64
	update      string
	// The middleware also prepares its own statements.
	claim, load, save *sql.Stmt
}

func startDeposits(b *testing.B, dialect sqlinbox.Dialect) *deposits {
	d := &deposits{database: startDatabase(b, dialect, durableSettings[dialect]...), mux: http.NewServeMux(),
		client: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: maxCallers}, Timeout: patience}}
	d.db.SetMaxIdleConns(2 * maxCallers)
	if dialect == sqlinbox.SQLite { // Otherwise the hand-written variant would sleep in SQLite's busy handler.
		d.db.SetMaxOpenConns(1)
	}
	d.createTables(b)
	server := httptest.NewServer(d.mux)
	b.Cleanup(server.Close)
	d.url = server.URL
	d.addComparisons(b)
	if dialect == sqlinbox.Postgres {
		d.addPgxComparisons(b)
	}
	return d
}

func (d *deposits) addComparisons(b *testing.B) {
	joined, serve := sqlidempotent.Join(d.db), d.behindMiddleware(b, d.db)
	b.Cleanup(func() { joined.Close() })
	onJoin := func(context.Context) repository { return &sqlRepository{db: joined} }
	tx := serve("tx", onTx, false)
	d.compare("middleware", d.serve(b, "by-hand", created(d.depositByHand)), tx)
	d.compare("join", tx, serve("join", onJoin, false), serve("join-begin", onJoin, true))
	read := func(db *sql.DB) rowReader {
		return func(ctx context.Context, query string, id int) row { return db.QueryRowContext(ctx, query, id) }
	}
	d.compare("read", d.reader("pool", read(d.db)), d.reader("join", read(joined)))
}

func (d *deposits) addPgxComparisons(b *testing.B) {
	pool, err := d.openPgxPool(2 * maxCallers)
	require.NoError(b, err)
	b.Cleanup(pool.Close)
	db := stdlib.OpenDBFromPool(pool)
	b.Cleanup(func() { db.Close() })
	joined, serve := kvpgx.Join(pool, db), d.behindMiddleware(b, db)
	onJoin := func(context.Context) repository { return &pgxRepository{pool: joined} }
	d.compare("pgx", serve("pgx-tx", onTx, false), serve("pgx", onJoin, false), serve("pgx-begin", onJoin, true))
	read := func(queryRow func(context.Context, string, ...any) pgx.Row) rowReader {
		return func(ctx context.Context, query string, id int) row { return queryRow(ctx, query, id) }
	}
	d.compare("pgx-read", d.reader("pool", read(pool.QueryRow)), d.reader("join", read(joined.QueryRow)))
}

func (d *deposits) compare(name string, variants ...variant) {
	d.comparisons = append(d.comparisons, comparison{name, variants})
}

// behindMiddleware returns a function that adds a variant, which may begin a transaction of its own.
func (d *deposits) behindMiddleware(b *testing.B, db *sql.DB) func(string, repositoryFunc, bool) variant {
	inbox, err := sqlinbox.Open(b.Context(), db, d.Dialect, "deposits")
	require.NoError(b, err)
	once := sqlidempotent.Middleware{Inbox: inbox, Principal: principal}
	return func(name string, open repositoryFunc, begins bool) variant {
		return d.serve(b, name, once.Wrap(created(func(r *http.Request, body []byte) ([]byte, error) {
			if begins {
				return d.depositInOwnTx(r.Context(), open(r.Context()), body)
			}
			return d.deposit(r.Context(), open(r.Context()), body)
		})))
	}
}

func (d *deposits) serve(b *testing.B, name string, handler http.Handler) variant {
	path := "/" + name
	d.mux.Handle("POST "+path, handler)
	d.checkReplay(b, path)
	return variant{name, func(b *testing.B) { d.post(b, path, rand.Text(), d.sent.Add(1)) }}
}

type (
	row       interface{ Scan(...any) error }
	rowReader func(ctx context.Context, query string, id int) row
)

// reader does not use HTTP, whose cost would hide that of Join.
func (d *deposits) reader(name string, read rowReader) variant {
	query := d.bind("SELECT cents FROM accounts WHERE id = ?")
	return variant{name, func(b *testing.B) {
		if err := read(b.Context(), query, 1).Scan(new(int64)); err != nil {
			b.Errorf("%s: %v", name, err)
		}
	}}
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

func (d *deposits) deposit(ctx context.Context, r repository, body []byte) ([]byte, error) {
	var t transfer
	if err := json.Unmarshal(body, &t); err != nil {
		return nil, err
	}
	return fmt.Appendf(nil, `{"receipt":%q}`, rand.Text()), r.exec(ctx, d.update, t.Cents, t.To)
}

func (d *deposits) depositInOwnTx(ctx context.Context, r repository, body []byte) ([]byte, error) {
	if err := r.begin(ctx); err != nil {
		return nil, err
	}
	result, err := d.deposit(ctx, r, body)
	if err != nil {
		return nil, err
	}
	return result, r.commit(ctx)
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
	if result, err = d.deposit(ctx, &sqlRepository{tx: tx}, body); err != nil {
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

// variant is one way to make a request.
type variant struct {
	name    string
	request func(*testing.B)
}

// rate returns the requests per second in one round.
func (v variant) rate(b *testing.B, callers int) float64 {
	var requests atomic.Int64
	var running sync.WaitGroup
	start := time.Now()
	for range callers {
		running.Go(func() {
			for ; time.Since(start) < *roundTime && !b.Failed(); requests.Add(1) {
				v.request(b)
			}
		})
	}
	running.Wait()
	return float64(requests.Load()) / time.Since(start).Seconds()
}

// comparison reports the rate of each variant, and its ratio to that of the first.
type comparison struct {
	name     string
	variants []variant
}

func (c comparison) run(b *testing.B, callers int) {
	order, rates := slices.Clone(c.variants), map[string][]float64{}
	for _, v := range order {
		v.rate(b, callers) // This opens the connections, and fills their statement caches.
	}
	for range *rounds {
		for _, v := range order {
			rates[v.name] = append(rates[v.name], v.rate(b, callers))
		}
		slices.Reverse(order)
	}
	b.ReportMetric(0, "ns/op")
	for i, v := range c.variants {
		if b.ReportMetric(median(rates[v.name]), v.name+"-reqs/s"); i > 0 {
			reportRatios(b, v.name, rates[v.name], rates[c.variants[0].name])
		}
	}
}

func reportRatios(b *testing.B, name string, rates, baseline []float64) {
	ratios := make([]float64, len(rates))
	for round := range ratios {
		ratios[round] = rates[round] / baseline[round]
	}
	b.ReportMetric(median(ratios), name+"-ratio")
	b.ReportMetric(slices.Min(ratios), name+"-ratio-min")
	b.ReportMetric(slices.Max(ratios), name+"-ratio-max")
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
