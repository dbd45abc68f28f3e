package relays

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/sqlinboxtest/relayprocess"
)

const (
	destinationWarning = "another destination"
	indexWarning       = "index is missing"
)

// The other relay is the one in Go, so that all languages must store a destination in the same way.
func TestDifferentDestinationsWarn(t *testing.T) {
	onEach(t, func(f *fixture) {
		both := []*relayprocess.Program{f.program, programs[0]}
		for range 2 {
			f.program = both[0]
			active := f.startWithDestination("exchange é orders")
			f.awaitRound()
			f.program = both[1]
			standby := f.startWithDestination("exchange é invoices")
			warns := func(p *relayprocess.Process, other string) bool {
				return strings.Contains(p.Log(), destinationWarning) && strings.Contains(p.Log(), other)
			}
			f.await("a warning", func() bool { // On a stalled machine, the relays can swap their roles.
				return warns(standby, "exchange é orders") || warns(active, "exchange é invoices")
			})
			f.stop(standby)
			f.stop(active)
			f.releaseLease()
			slices.Reverse(both)
		}
	}, everyDialect)
}

func TestEqualOrUndeclaredDestinationsDoNotWarn(t *testing.T) {
	onEach(t, func(f *fixture) {
		// The first relay of each group is the active one.
		for _, destinations := range [][]string{{"exchange é", "exchange é", ""}, {"", "exchange é"}} {
			for _, destination := range destinations {
				f.startWithDestination(destination)
				f.awaitRound()
			}
			f.awaitRenewals(3)
			for _, relay := range slices.Clone(f.relays) {
				f.stop(relay)
				require.NotContains(f.t, relay.Log(), destinationWarning)
			}
			f.releaseLease()
		}
	}, waits)
}

func (f *fixture) startWithDestination(destination string) *relayprocess.Process {
	f.Destination = destination
	return f.start(byTopic)
}

func TestReleasedTablesWorkWithAWarning(t *testing.T) {
	onEach(t, withoutIndex(func(f *fixture) {
		relay := f.start(byTopic)
		f.drainAround("all", func() {})
		f.awaitWarning(relay, indexWarning)
		f.awaitWarning(relay, createIndex[f.Dialect])
		f.stop(relay)

		f.exec(createIndex[f.Dialect])
		f.releaseLease()
		relay = f.start(byTopic)
		f.awaitRound()
		f.stop(relay)
		require.NotContains(f.t, relay.Log(), indexWarning)
	}), everyDialect)
}

func TestIndexCanChangeWhileTheRelayRuns(t *testing.T) {
	onEach(t, func(f *fixture) {
		relay := f.start(byTopic)
		f.awaitRound()
		require.NotContains(f.t, relay.Log(), indexWarning, "new tables must have the index")

		f.drainAround("dropping", func() { f.exec(dropIndex[f.Dialect]) })
		f.awaitWarning(relay, indexWarning)
		f.drainAround("creating", func() { f.exec(createIndex[f.Dialect]) })

		// A relay looks for the index when it gains the lease. This one expires in 2 seconds.
		f.exec(fmt.Sprintf("UPDATE kvonce_outbox_relays SET owner = 'other', renewed_at = %d", time.Now().UnixMilli()-3000))
		f.awaitRenewals(1)
		f.drainAround("dropping again", func() { f.exec(dropIndex[f.Dialect]) })
	}, everyDialect, waits)
}

// drainAround makes a change while the relay publishes a new topic's events, and waits for them all.
func (f *fixture) drainAround(topic string, change func()) {
	events := slices.Concat(series("slow", topic+" slowly", 20), independent(topic, topic, 250), series(topic, topic, 250))
	f.add(events...)
	f.awaitSettled(topic, 1)
	change()
	f.awaitSettled(topic, 500)
	f.awaitRows(0, "1 = 1")
}
