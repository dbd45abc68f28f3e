package transfers

import (
	"context"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/sqlinboxtest/relayprocess"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// Relays of the working tree and of the last release take turns, in Go and in each language
// that the environment enables. Each one takes over from a killed, a frozen and a running relay.
func TestTransfersWithMixedRelays(t *testing.T) {
	slow.FullOnly(t)
	var programs []*relayprocess.Program
	for _, version := range []string{released.Latest, ""} {
		programs = append(programs, relayprocess.Programs(t.TempDir(), version)...)
	}
	for _, dialect := range []sqloutbox.Dialect{sqloutbox.Postgres, sqloutbox.MySQL} {
		t.Run(string(dialect), func(t *testing.T) {
			t.Parallel()
			transferWithRelays(t, dialect, slices.DeleteFunc(slices.Clone(programs), func(p *relayprocess.Program) bool {
				return !slices.Contains(p.Dialects, dialect)
			}))
		})
	}
}

// mixedSystem has relays that are not among its processes.
type mixedSystem struct {
	*system
	broker  broker
	address relayprocess.Address
	journal *os.File
}

func transferWithRelays(t *testing.T, dialect sqloutbox.Dialect, programs []*relayprocess.Program) {
	s := startMixedSystem(t, dialect)
	defer s.stop()
	finish := s.request(s.broker)
	active := s.startRelay(programs[0])
	s.awaitProgress("the start")
	for range *rounds {
		for name, takeOver := range map[string]func(from, to *relay){"killed": s.kill, "frozen": s.freeze, "running": s.overlap} {
			for _, i := range rand.Perm(len(programs)) {
				next := s.startRelay(programs[i])
				takeOver(active, next)
				active.Kill()
				s.awaitProgress(next.name + " took over from a " + name + " " + active.name)
				active = next
			}
			require.NoError(t, s.payer.faults["crash"]())
			s.awaitProgress("the database's crash")
		}
	}
	s.audit(finish(), s.journal.Name())
}

func startMixedSystem(t *testing.T, dialect sqloutbox.Dialect) *mixedSystem {
	address := relayprocess.Address{Dialect: dialect, Port: freeport.Block(t) + 1, Name: string(dialect)}
	server, err := address.StartServer()
	own(t, server, err)
	payer := database{Dialect: dialect, faults: map[string]func() error{"crash": crash(server)}}
	payer.Driver, payer.DSN = address.DataSource()
	journal, err := os.Create(filepath.Join(t.TempDir(), "journal"))
	own(t, journal, err)
	s := &mixedSystem{&system{t: t, payer: payer.withTables(t), payee: databases["sqlite"](t).withTables(t)},
		startRabbitMQ(t), address, journal}
	for range 2 {
		s.processes = append(s.processes, s.start(service{Role: "debit", Database: s.payer, Broker: s.broker}))
	}
	s.processes = append(s.processes, s.start(service{Role: "credit", Database: s.payee, Broker: s.broker}))
	return s
}

type relay struct {
	*relayprocess.Process
	name     string
	attempts atomic.Int64
}

// startRelay gives the relay its own connection to the broker, which this process uses for it.
func (s *mixedSystem) startRelay(program *relayprocess.Program) *relay {
	publish, disconnect, err := s.broker.publisher()
	require.NoError(s.t, err)
	s.t.Cleanup(disconnect)
	publish = journaled(s.journal, publish)
	r := &relay{name: program.Name}
	settings := relayprocess.Settings{Address: s.address, Outbox: "transfers", Timeout: 20 * time.Second}
	r.Process = program.Start(s.t, settings, func(ctx context.Context, a relayprocess.Attempt) error {
		r.attempts.Add(1)
		return publish(ctx, a.Event)
	})
	s.await(r.name+" to start", r.IsReady)
	return r
}

func (s *mixedSystem) kill(from, to *relay) {
	from.Kill()
	s.awaitAttempts(to, func() {})
}

func (s *mixedSystem) freeze(from, to *relay) {
	s.signal("-STOP", from.Pid)
	s.awaitAttempts(to, func() {})
	s.signal("-CONT", from.Pid)
	s.awaitProgress("waking " + from.name)
}

// overlap releases the lease again and again, so that both relays are active.
func (s *mixedSystem) overlap(from, to *relay) {
	for _, r := range []*relay{to, from} {
		s.awaitAttempts(r, func() {
			_, err := s.payer.db.Exec("UPDATE kvonce_outbox_relays SET owner = '' WHERE outbox = 'transfers'")
			require.NoError(s.t, err)
		})
	}
}

func (s *mixedSystem) awaitAttempts(r *relay, meanwhile func()) {
	before := r.attempts.Load()
	s.await("attempts by "+r.name, func() bool {
		require.False(s.t, r.HasExited(), r.name)
		meanwhile()
		return r.attempts.Load() > before+50
	})
}
