package relays

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/sqlinboxtest/relayprocess"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

const patience = 3 * time.Minute

var (
	errRefused = errors.New("the broker refused it")

	createIndex = map[sqloutbox.Dialect]string{
		sqloutbox.Postgres: "CREATE INDEX CONCURRENTLY kvonce_outbox_events_lap " +
			"ON kvonce_outbox_events (outbox, order_key, id) WHERE retry_at = 0",
		sqloutbox.MySQL: "ALTER TABLE kvonce_outbox_events " +
			"ADD INDEX lap (outbox, retry_at, order_key, id), ALGORITHM=INPLACE, LOCK=NONE",
		sqloutbox.SQLite: "CREATE INDEX kvonce_outbox_events_lap " +
			"ON kvonce_outbox_events (outbox, order_key, id) WHERE retry_at = 0",
	}
	dropIndex = map[sqloutbox.Dialect]string{
		sqloutbox.Postgres: "DROP INDEX kvonce_outbox_events_lap",
		sqloutbox.MySQL:    "ALTER TABLE kvonce_outbox_events DROP INDEX lap",
		sqloutbox.SQLite:   "DROP INDEX kvonce_outbox_events_lap",
	}
)

type attempt = relayprocess.Attempt

// fixture is one case's database, with the outbox "events", and the destination of its relays. In
// every case, it checks that no event is attempted before its predecessor is confirmed or given up.
type fixture struct {
	relayprocess.Settings
	t       *testing.T
	program *relayprocess.Program
	db      *sql.DB
	relays  []*relayprocess.Process

	mu          sync.Mutex
	last        map[string]string // the latest event of each order key
	predecessor map[string]string
	attempts    []attempt
	settled     map[string]string // the topics of the events that were confirmed or given up
}

func newFixture(t *testing.T, program *relayprocess.Program, dialect sqloutbox.Dialect) *fixture {
	return newFixtureAt(t, program, newDatabase(t, dialect))
}

func newFixtureAt(t *testing.T, program *relayprocess.Program, address relayprocess.Address) *fixture {
	f := &fixture{Settings: relayprocess.Settings{Address: address, Outbox: "events"}, t: t,
		program: program, last: map[string]string{}, predecessor: map[string]string{}, settled: map[string]string{}}
	f.db = connect(t, f.Address)
	require.NoError(t, sqloutbox.CreateSchema(t.Context(), f.db, f.Dialect))
	return f
}

// withoutIndex gives a case the tables that 0.5.0 creates.
func withoutIndex(test func(*fixture)) func(*fixture) {
	return func(f *fixture) {
		f.exec("DROP TABLE kvonce_outbox_events")
		f.exec(doctest.Read(f.t, fmt.Sprintf("internal/testkit/released/record/testdata/%.7s/sql/%s.outbox.schema.sql",
			released.V050, f.Dialect)))
		test(f)
	}
}

// event is a row to insert. An order key of nil is NULL.
type event struct {
	key, topic string
	orderKey   any
}

// series returns n events of one order key, with the keys ORDER_KEY/0, ORDER_KEY/1 and so on.
func series(topic, orderKey string, n int) (events []event) {
	for i := range n {
		events = append(events, event{fmt.Sprint(orderKey, "/", i), topic, orderKey})
	}
	return events
}

// independent returns n events that do not wait for each other. Half of them have no order key.
func independent(topic, prefix string, n int) (events []event) {
	for i := range n {
		e := event{key: fmt.Sprint(prefix, i), topic: topic}
		if i%2 == 0 {
			e.orderKey = e.key
		}
		events = append(events, e)
	}
	return events
}

func (f *fixture) add(events ...event) {
	tx, err := f.db.Begin()
	require.NoError(f.t, err)
	f.addIn(tx, events...)
	require.NoError(f.t, tx.Commit())
}

// addIn uses SQL, which is much faster than Add and accepts an empty order key.
func (f *fixture) addIn(tx *sql.Tx, events ...event) {
	for chunk := range slices.Chunk(events, 200) {
		var rows []string
		var values []any
		for _, e := range chunk {
			f.expect(e)
			marks := "?, ?, ?, ?"
			if n := len(values); f.Dialect == sqloutbox.Postgres {
				marks = fmt.Sprintf("$%d, $%d, $%d, $%d", n+1, n+2, n+3, n+4)
			}
			rows = append(rows, fmt.Sprintf("('events', '{}', %d, %s)", time.Now().UnixMilli(), marks))
			values = append(values, e.key, e.topic, e.orderKey, []byte("body of "+e.key))
		}
		_, err := tx.Exec("INSERT INTO kvonce_outbox_events (outbox, headers, created_at, event_key, topic, order_key, body) "+
			"VALUES "+strings.Join(rows, ", "), values...)
		require.NoError(f.t, err)
	}
}

func (f *fixture) expect(e event) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if orderKey, _ := e.orderKey.(string); orderKey != "" {
		f.predecessor[e.key], f.last[orderKey] = f.last[orderKey], e.key
	}
}

// start starts a relay with the fixture's current program and settings.
func (f *fixture) start(publish relayprocess.Publisher) *relayprocess.Process {
	p := f.program.Start(f.t, f.Settings, func(ctx context.Context, a attempt) error {
		f.begin(a)
		err := publish(ctx, a)
		if err == nil || consume.IsGiveUp(err) {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.settled[a.Key] = a.Topic
		}
		return err
	})
	f.relays = append(f.relays, p)
	f.await("the relay to start", p.IsReady)
	return p
}

func (f *fixture) stop(p *relayprocess.Process) {
	p.Kill()
	f.relays = slices.DeleteFunc(f.relays, func(other *relayprocess.Process) bool { return other == p })
}

func (f *fixture) begin(a attempt) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.attempts = append(f.attempts, a)
	assert.Equal(f.t, "body of "+a.Key, string(a.Body))
	if before := f.predecessor[a.Key]; before != "" && f.settled[before] == "" {
		f.t.Errorf("%q was attempted before %q was confirmed", a.Key, before)
	}
}

// byTopic never responds for the topic "silent", fails "down", delays "slow", and confirms all others.
func byTopic(ctx context.Context, a attempt) error {
	switch a.Topic {
	case "silent":
		<-ctx.Done()
		return ctx.Err()
	case "down":
		return errRefused
	case "slow":
		time.Sleep(20 * time.Millisecond)
	}
	return nil
}

// attemptsOf returns the attempts of one topic, or of one event.
func (f *fixture) attemptsOf(topicOrKey string) []attempt {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(f.attempts), func(a attempt) bool { return a.Topic != topicOrKey && a.Key != topicOrKey })
}

// settledOf counts a topic's events that were confirmed or given up.
func (f *fixture) settledOf(topic string) (n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, other := range f.settled {
		if other == topic {
			n++
		}
	}
	return n
}

func (f *fixture) await(what string, condition func() bool) {
	f.t.Helper()
	for deadline := time.Now().Add(patience); !condition(); time.Sleep(25 * time.Millisecond) {
		if f.t.Failed() || time.Now().After(deadline) || slices.ContainsFunc(f.relays, (*relayprocess.Process).HasExited) {
			f.t.Fatalf("stopped waiting for %s", what)
		}
	}
}

func (f *fixture) awaitSettled(topic string, n int) {
	f.t.Helper()
	f.await(fmt.Sprintf("%d events of the topic %q", n, topic), func() bool { return f.settledOf(topic) >= n })
}

// awaitRows waits until exactly n rows match.
func (f *fixture) awaitRows(n int, condition string) {
	f.t.Helper()
	f.await(fmt.Sprintf("%d rows with %s", n, condition), func() bool { return f.count(condition) == n })
}

// awaitRound waits until the relay has read, published and deleted a new event.
func (f *fixture) awaitRound() {
	f.t.Helper()
	n := f.settledOf("marker")
	f.add(event{key: fmt.Sprint("marker ", n), topic: "marker"})
	f.awaitSettled("marker", n+1)
	f.awaitRows(0, "topic = 'marker'")
}

// awaitRenewals waits for the active relay. A standby relay asks for the lease just as often.
func (f *fixture) awaitRenewals(n int) {
	f.t.Helper()
	const query = "SELECT COALESCE(MAX(renewed_at), 0) FROM kvonce_outbox_relays"
	for range n {
		previous := f.number(query)
		f.await("a renewal of the lease", func() bool { return f.number(query) != previous })
	}
}

func (f *fixture) awaitWarning(p *relayprocess.Process, text string) {
	f.t.Helper()
	f.await(fmt.Sprintf("the warning %q", text), func() bool { return strings.Contains(p.Log(), text) })
}

// exec repeats a statement that loses a deadlock with a relay.
func (f *fixture) exec(statement string) {
	f.t.Helper()
	f.await(statement, func() bool {
		_, err := f.db.Exec(statement)
		if err != nil && !strings.Contains(strings.ToLower(err.Error()), "deadlock") {
			require.NoError(f.t, err, statement)
		}
		return err == nil
	})
}

// skipBackoff makes all retries due.
func (f *fixture) skipBackoff() {
	f.exec("UPDATE kvonce_outbox_events SET retry_at = 1 WHERE retry_at > 0")
}

func (f *fixture) releaseLease() {
	f.exec("UPDATE kvonce_outbox_relays SET owner = '' WHERE outbox = 'events'")
}

func (f *fixture) count(condition string) int {
	f.t.Helper()
	return int(f.number("SELECT COUNT(*) FROM kvonce_outbox_events WHERE " + condition))
}

func (f *fixture) number(query string) (n int64) {
	f.t.Helper()
	require.NoError(f.t, f.db.QueryRow(query).Scan(&n), query)
	return n
}
