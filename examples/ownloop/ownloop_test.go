package ownloop

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

func TestGuideShowsTestedCode(t *testing.T) {
	doctest.Excerpts(t, "docs/sql/inbox.md", "examples/debits/main.go", "examples/ownloop/setup.go",
		"examples/ownloop/ownloop.go", "examples/ownloop/watermill.go", "examples/ownloop/sarama.go")
}

// A loop is a running sample with its broker.
type loop interface {
	send(key, body string)
	// acknowledged returns the number of messages that the broker will not deliver again.
	acknowledged() int
	deadLetters() []payment
	// stop shuts the consumer down, and waits for it.
	stop()
}

// A trial sends messages through a loop to a service.
type trial struct {
	*service
	loop
}

// testLoop checks what both samples have in common.
func testLoop(t *testing.T, server *sqlserver.Server, start func(*service) loop) {
	for name, check := range map[string]func(trial){
		"duplicates are applied once":          trial.duplicates,
		"a failed attempt leaves no writes":    trial.failingHandler,
		"rejected messages are dead-lettered":  trial.rejections,
		"a missing table is not dead-lettered": trial.missingTable,
		"a shutdown leaves a failed message":   trial.shutdown,
	} {
		t.Run(name, func(t *testing.T) {
			s := newService(t, server)
			check(trial{s, start(s)})
		})
	}
}

// deliver sends a message, and waits for its acknowledgment.
func (r trial) deliver(key, body string) {
	r.t.Helper()
	before := r.acknowledged()
	r.send(key, body)
	r.awaitAcknowledged(before + 1)
}

func (r trial) awaitAcknowledged(count int) {
	r.t.Helper()
	require.Eventually(r.t, func() bool { return r.acknowledged() == count }, patience, time.Millisecond)
}

func (r trial) duplicates() {
	for range 3 {
		r.send("payment-1", "one")
		r.send("payment-2", "two")
	}
	r.awaitAcknowledged(6)
	r.requireDebits("one two")
	require.Empty(r.t, r.deadLetters())
}

func (r trial) failingHandler() {
	r.failuresLeft.Store(5)
	r.deliver("payment-1", "one")
	r.requireDebits("one")
	require.EqualValues(r.t, 5, r.failedAttempts.Load())
	require.Empty(r.t, r.deadLetters())
}

func (r trial) rejections() {
	r.deliver("conflict", "one")
	r.deliver("dead", "two")
	r.deliver("uncertain", "three")
	r.execute("UPDATE kvonce_inbox_messages SET state = 'dead' WHERE message_key = 'dead'")
	r.execute("UPDATE kvonce_inbox_messages SET state = 'pending' WHERE message_key = 'uncertain'")

	rejected := []payment{
		{"conflict", "changed"}, {"dead", "two"}, {"uncertain", "three"},
		{"", "keyless"}, {strings.Repeat("k", 5000), "overlong"}, {"rejected", "malformed"},
	}
	for _, p := range rejected {
		r.deliver(p.key, p.body)
	}
	r.requireDebits("one three two")
	require.Equal(r.t, rejected, r.deadLetters())
}

func (r trial) missingTable() {
	r.execute("ALTER TABLE kvonce_inbox_messages RENAME TO misplaced")
	r.send("payment-1", "one")
	r.awaitRetries()
	require.Zero(r.t, r.acknowledged())

	r.execute("ALTER TABLE misplaced RENAME TO kvonce_inbox_messages")
	r.awaitAcknowledged(1)
	r.requireDebits("one")
	require.Empty(r.t, r.deadLetters())
}

func (r trial) shutdown() {
	r.deliver("payment-1", "one")
	r.failuresLeft.Store(math.MaxInt64)
	r.send("payment-2", "two")
	r.awaitRetries()

	r.stop()
	require.Equal(r.t, 1, r.acknowledged())
	r.requireDebits("one")
	require.Empty(r.t, r.deadLetters())
}
