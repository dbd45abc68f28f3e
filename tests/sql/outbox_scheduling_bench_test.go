package integration

import (
	"bufio"
	"flag"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

var (
	confirmTime = flag.Duration("confirm", 2*time.Millisecond, "the destination's latency in BenchmarkScheduling")
	outageTime  = flag.Duration("outage", time.Minute, "how long BenchmarkOutage waits, and then measures")
)

// BenchmarkScheduling compares the relay with itself without its index, and beside events that cannot
// be sent or are slow. The variants take turns, and the results are medians of the rounds' ratios.
// Use -benchtime 1x.
func BenchmarkScheduling(b *testing.B) {
	program := buildIn(b, ".", "timedrelay")
	for _, dialect := range serverDialects {
		b.Run(string(dialect), func(b *testing.B) {
			server := startDurable(b, dialect)
			relay := newTimedRelay(b, dialect, server, program)
			unindexed := newTimedRelay(b, dialect, server, program).withoutIndex()
			results := map[string][]float64{}
			for range *rounds {
				for name, value := range compareRelays(relay, unindexed) {
					results[name] = append(results[name], value)
				}
			}
			b.ReportMetric(0, "ns/op")
			for name, values := range results {
				b.ReportMetric(median(values), name)
			}
		})
	}
}

func compareRelays(relay, unindexed timedRelay) map[string]float64 {
	healthy, unordered := healthyEvents(*perRound), events{*perRound, "'payments'", "NULL", 200}
	rate := relay.drain(healthy)
	blocked, manyBlocked := events{*backlog / 10, "'refused'", "-1", 200}, events{*perRound, "'refused'", "-1 - seq % 1000", 200}
	return map[string]float64{
		"drained/s":           rate,
		"no-index/keyed":      unindexed.drain(healthy) / rate,
		"unordered/keyed":     relay.drain(unordered) / rate,
		"two-busy-keys/alone": relay.drain(healthy, events{6000, "'slow'", "-1 - seq % 2", 200}) / rate,
		"blocked-key/alone":   relay.drain(healthy, blocked) / rate,
		"silent-topic/alone":  relay.drain(healthy, events{*perRound / 4, "'silent'", "-seq", 200}) / rate,
		"1000-blocked/alone":  relay.drain(healthy, manyBlocked) / rate,
		"idle-ms":             relay.latency(),
		"blocked-key-ms":      relay.latency(blocked),
		"1000-blocked-ms":     relay.latency(manyBlocked),
	}
}

// BenchmarkOutage reports the bytes that the relay writes to the WAL or the binary log while the
// destination is down. Each variant has its own server, and all run at once. Use -benchtime 1x.
func BenchmarkOutage(b *testing.B) {
	program := buildIn(b, ".", "timedrelay")
	for _, dialect := range serverDialects {
		b.Run(string(dialect), func(b *testing.B) {
			var measure []func()
			for name, waiting := range map[string]events{
				"no-events": healthyEvents(0), "hanging": {50, "'silent'", "seq", 4000}, "refused": {500, "'refused'", "seq", 4000},
			} {
				bytes := newTimedRelay(b, dialect, startDurable(b, dialect), program).logDuringOutage(waiting)
				measure = append(measure, func() { b.ReportMetric(<-bytes/1e6, name+"-MB") })
			}
			b.ReportMetric(0, "ns/op")
			for _, report := range measure {
				report()
			}
		})
	}
}

// buildIn builds a program of testdata with the dependencies of a module.
func buildIn(b *testing.B, module, name string) string {
	files, err := filepath.Glob(doctest.Path(b, "tests/sql/testdata/"+name) + "/*.go")
	require.NoError(b, err)
	program := filepath.Join(b.TempDir(), name)
	cmd := exec.Command("go", append([]string{"build", "-o", program}, files...)...)
	cmd.Dir, cmd.Env = module, append(cmd.Environ(), "CGO_ENABLED=0")
	output, err := cmd.CombinedOutput()
	require.NoError(b, err, "%s", output)
	return program
}

// startDurable starts a server that calls fsync and has a log. MySQL 8.4 keeps its default settings.
func startDurable(b *testing.B, dialect sqlinbox.Dialect) *sqlserver.Server {
	start, setting := sqlserver.StartPostgres, "fsync=on"
	if dialect == sqlinbox.MySQL {
		start, setting = sqlserver.StartSelected, "log-bin=binlog"
	}
	server, err := start(setting)
	require.NoError(b, err)
	b.Cleanup(func() { assert.NoError(b, server.Close()) })
	return server
}

// events describes rows. The topic and the order key are SQL expressions of the row's number, seq.
type events struct {
	count           int
	topic, orderKey string
	bodyBytes       int
}

func healthyEvents(count int) events { return events{count, "'payments'", "seq % 1000", 200} }

func (b *bank) fillOutbox(e events) {
	const digits = "(SELECT 0 AS d UNION SELECT 1 UNION SELECT 2 UNION SELECT 3 UNION SELECT 4 " +
		"UNION SELECT 5 UNION SELECT 6 UNION SELECT 7 UNION SELECT 8 UNION SELECT 9)"
	numbers := "SELECT 1 AS seq"
	for n := 1; n < e.count; n *= 10 {
		numbers = fmt.Sprintf("SELECT seq + %d * d AS seq FROM (%s) AS low CROSS JOIN %s AS high", n, numbers, digits)
	}
	var body strings.Builder
	for range e.bodyBytes { // PostgreSQL would compress a repeated letter.
		body.WriteByte('a' + rand.N[byte](26))
	}
	b.exec(fmt.Sprintf(`INSERT INTO kvonce_outbox_events (outbox, event_key, topic, order_key, headers, body, created_at)
		SELECT 'events', seq, %s, %s, '{}', '%s', %d FROM (%s) AS numbers WHERE seq <= %d ORDER BY seq`,
		e.topic, e.orderKey, body.String(), time.Now().UnixMilli(), numbers, e.count))
}

// timedRelay is one version's program with a database of its own.
type timedRelay struct {
	*bank
	program string
}

func newTimedRelay(b *testing.B, dialect sqlinbox.Dialect, server *sqlserver.Server, program string) timedRelay {
	r := timedRelay{&bank{database: newDatabase(b, dialect, func() (*sqlserver.Server, error) { return server, nil })}, program}
	r.openOutbox()
	return r
}

func (r timedRelay) withoutIndex() timedRelay {
	r.dropLapIndex()
	return r
}

// start fills the table and runs the relay. Each call of await waits for that many healthy events.
func (r timedRelay) start(every int, contents ...events) (await, stop func()) {
	r.exec("TRUNCATE TABLE kvonce_outbox_events")
	for _, e := range contents {
		r.fillOutbox(e)
	}
	dsn := choose(r.Dialect == sqlinbox.Postgres, r.server.PostgresDSN()+" search_path=", "root@unix("+r.Path+")/") + r.Name
	cmd := exec.CommandContext(r.t.Context(), r.program, "-dialect", string(r.Dialect), "-dsn", dsn,
		"-confirm", confirmTime.String(), "-every", strconv.Itoa(every))
	stdin, err := cmd.StdinPipe()
	require.NoError(r.t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(r.t, err)
	require.NoError(r.t, cmd.Start())
	lines := bufio.NewScanner(stdout)
	await = func() { require.True(r.t, lines.Scan(), "the relay has exited") }
	await()
	return await, func() { assert.NoError(r.t, stdin.Close()); assert.NoError(r.t, cmd.Wait()) }
}

// startBeside returns when the relay has tried the first event of each refused key.
func (r timedRelay) startBeside(others []events) (await, stop func()) {
	await, stop = r.start(1, others...)
	r.await("the failures", func() bool {
		time.Sleep(100 * time.Millisecond)
		return r.number(`SELECT COUNT(DISTINCT order_key) - COUNT(NULLIF(failures, 0))
			FROM kvonce_outbox_events WHERE topic = 'refused'`) == 0
	})
	return await, stop
}

// drain returns the healthy events per second. The other events are older, and their keys sort first.
func (r timedRelay) drain(healthy events, others ...events) float64 {
	await, stop := r.start(healthy.count, append(others, healthy)...)
	defer stop()
	start := time.Now()
	await()
	rate := float64(healthy.count) / time.Since(start).Seconds()
	if testing.Verbose() {
		r.t.Logf("%s: %.0f events/s of %v beside %v", r.Name, rate, healthy, others)
	}
	return rate
}

// latency returns the mean milliseconds from the start of a transaction to its event's confirmation.
func (r timedRelay) latency(others ...events) float64 {
	outbox := r.openOutbox()
	await, stop := r.startBeside(others)
	defer stop()
	var total time.Duration
	samples := min(*perRound/10, 25)
	for i := range samples { // The pauses cover the poll interval evenly.
		time.Sleep(time.Duration(50+2*i) * time.Millisecond)
		start := time.Now()
		r.add(outbox, fmt.Sprint("probe/", i))
		await()
		total += time.Since(start)
	}
	return total.Seconds() * 1000 / float64(samples)
}

// logDuringOutage reports the bytes that the log gains in the outage's second period.
func (r timedRelay) logDuringOutage(waiting events) <-chan float64 {
	_, stop := r.start(1, waiting)
	bytes := make(chan float64, 1)
	go func() {
		defer close(bytes)
		time.Sleep(*outageTime)
		start := r.logBytes()
		time.Sleep(*outageTime)
		written := r.logBytes() - start
		stop()
		bytes <- written
	}()
	return bytes
}

func (r timedRelay) logBytes() (total float64) {
	for _, row := range r.table(choose(r.Dialect == sqlinbox.Postgres, "SELECT 0, pg_current_wal_lsn() - '0/0'", "SHOW BINARY LOGS")) {
		bytes, err := strconv.ParseFloat(row[1], 64)
		assert.NoError(r.t, err)
		total += bytes
	}
	return total
}
