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
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

var (
	confirmTime = flag.Duration("confirm", 2*time.Millisecond, "the destination's latency in BenchmarkScheduling")
	outageTime  = flag.Duration("outage", time.Minute, "how long BenchmarkOutage waits, and then measures")
)

// BenchmarkScheduling compares the relay with that of 0.5.0, and with itself beside events that cannot
// be sent or are slow. The variants take turns, and the results are medians of the rounds' ratios.
// Use -benchtime 1x.
func BenchmarkScheduling(b *testing.B) {
	current, old := buildWithBothVersions(b, "timedrelay")
	for _, dialect := range serverDialects {
		b.Run(string(dialect), func(b *testing.B) {
			server := startDurable(b, dialect)
			now, before := newTimedRelay(b, dialect, server, current), newTimedRelay(b, dialect, server, old).withoutIndex()
			unindexed := newTimedRelay(b, dialect, server, current).withoutIndex()
			results := map[string][]float64{}
			for range *rounds {
				for name, value := range compareRelays(now, before, unindexed) {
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

func compareRelays(now, before, unindexed timedRelay) map[string]float64 {
	healthy, unordered := healthyEvents(*perRound), events{*perRound, "'payments'", "NULL", 200}
	oldRate, rate := before.drain(healthy), now.drain(healthy)
	blocked, manyBlocked := events{*backlog / 10, "'refused'", "-1", 200}, events{*perRound, "'refused'", "-1 - seq % 1000", 200}
	return map[string]float64{
		"drained/s":             rate,
		"keyed/0.5.0":           rate / oldRate,
		"no-index/0.5.0":        unindexed.drain(healthy) / oldRate,
		"unordered/0.5.0":       now.drain(unordered) / before.drain(unordered),
		"idle-latency/0.5.0":    now.latency() / before.latency(),
		"two-busy-keys/alone":   now.drain(healthy, events{6000, "'slow'", "-1 - seq % 2", 200}) / rate,
		"blocked-key/alone":     now.drain(healthy, blocked) / rate,
		"silent-topic/alone":    now.drain(healthy, events{*perRound / 4, "'silent'", "-seq", 200}) / rate,
		"1000-blocked/alone":    now.drain(healthy, manyBlocked) / rate,
		"blocked-key-ms":        now.latency(blocked),
		"1000-blocked-ms":       now.latency(manyBlocked),
		"1000-blocked-0.5.0-ms": before.latency(manyBlocked),
	}
}

// BenchmarkOutage compares the bytes that each version writes to the WAL or the binary log while the
// destination is down. Each variant has its own server, and all run at once. Use -benchtime 1x.
func BenchmarkOutage(b *testing.B) {
	current, old := buildWithBothVersions(b, "timedrelay")
	for _, dialect := range serverDialects {
		b.Run(string(dialect), func(b *testing.B) {
			idle := newTimedRelay(b, dialect, startDurable(b, dialect), current).logDuringOutage(healthyEvents(0))
			measure := []func(){func() { b.ReportMetric(<-idle/1e6, "no-events-MB") }}
			for name, waiting := range map[string]events{
				"hanging": {50, "'silent'", "seq", 4000}, "refused": {500, "'refused'", "seq", 4000},
			} {
				now := newTimedRelay(b, dialect, startDurable(b, dialect), current)
				before := newTimedRelay(b, dialect, startDurable(b, dialect), old).withoutIndex()
				nowBytes, oldBytes := now.logDuringOutage(waiting), before.logDuringOutage(waiting)
				measure = append(measure, func() {
					bytes, old := <-nowBytes, <-oldBytes
					b.ReportMetric(bytes/1e6, name+"-MB")
					b.ReportMetric(bytes/old, name+"/0.5.0")
				})
			}
			b.ReportMetric(0, "ns/op")
			for _, report := range measure {
				report()
			}
		})
	}
}

// buildWithBothVersions builds a program of testdata with the current version and with 0.5.0. Only the
// former gets the files in addition to main.go.
func buildWithBothVersions(b *testing.B, name string, files ...string) (current, old string) {
	return buildIn(b, ".", name, files...), buildIn(b, releasedModule(b, released.V050), name)
}

// releasedModule returns the directory of this module in a copy of a release.
func releasedModule(b *testing.B, version string) string {
	source := b.TempDir()
	require.NoError(b, released.Source(b.Context(), version, source))
	return released.SQLTests(source)
}

func buildIn(b *testing.B, module, name string, files ...string) string {
	program := filepath.Join(b.TempDir(), name)
	cmd := exec.Command("go", "build", "-o", program)
	for _, file := range append(files, "main.go") {
		cmd.Args = append(cmd.Args, doctest.Path(b, "tests/sql/testdata/"+name+"/"+file))
	}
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
