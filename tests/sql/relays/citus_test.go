package relays

import (
	"context"
	"errors"
	"io"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/sqlinboxtest/relayprocess"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

const citusRemedy = "keep the outbox in local tables on the coordinator"

// The cases take turns, because the nodes share only one database.
func TestCitus(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	citus, err := sqlserver.StartCitus("citus.shard_count=4")
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, citus.Close()) })
	address := relayprocess.Address{Dialect: sqloutbox.Postgres, Port: forward(t, citus.Coordinator), Name: "postgres"}
	for _, program := range programs {
		for name, test := range map[string]func(*fixture){
			"distributed": testDistributedOutbox, "shared": testSharedOutbox,
			"grown": testGrownTable, "migrated": testChangedColumnType, "restarted": testRestartedSequence,
		} {
			t.Run(strings.Fields(program.Name)[0]+"/"+name, func(t *testing.T) {
				require.NoError(t, citus.Coordinator.RunScript(
					"DROP TABLE IF EXISTS kvonce_outbox_events, kvonce_outbox_relays, kvonce_outbox_schema"))
				test(newFixtureAt(t, program, address))
			})
		}
	}
}

func testDistributedOutbox(f *fixture) {
	f.exec("SELECT create_distributed_table('kvonce_outbox_events', 'id')")
	f.add(series("topic", "a", 20)...)
	relay := f.program.Start(f.t, f.Settings, byTopic)
	f.await("the relay to stop", func() bool {
		require.NotRegexp(f.t, "waiting for the database.*distributed", relay.Log())
		return relay.HasExited()
	})
	relay.Wait()
	require.Contains(f.t, relay.Log(), "Citus cannot run a relay on kvonce_outbox_events, so "+citusRemedy)
	f.moveToCoordinator(20)
}

// A relay can publish from this table, but every node can add events to it.
func testSharedOutbox(f *fixture) {
	f.exec("SELECT citus_add_local_table_to_metadata('kvonce_outbox_events')")
	relay := f.start(func(context.Context, attempt) error { return consume.GiveUp(errRefused) })
	f.add(series("hopeless", "b", 15)...)
	f.awaitRows(15, "outbox = 'events/parked'")
	f.stop(relay)
	require.Regexp(f.t, idsWarning+".*"+citusRemedy, relay.Log())
	f.add(series("topic", "a", 20)...)
	f.moveToCoordinator(20)
}

// moveToCoordinator follows the runbook, and expects the waiting events in order and without a warning.
func (f *fixture) moveToCoordinator(waiting int) {
	script := doctest.Blocks(f.t, "docs/operations/outbox.md", "outbox-citus")[0].Text
	schema, err := sqloutbox.Schema(f.Dialect)
	require.NoError(f.t, err)
	f.exec(strings.Replace(script, "-- Create the outbox's tables", schema+"--", 1))
	relay := f.start(byTopic)
	f.awaitSettled("topic", waiting)
	f.stop(relay)
	require.NotContains(f.t, relay.Log(), idsWarning)
}

// forward returns a loopback port for a server's socket.
func forward(t *testing.T, s *sqlserver.Server) int {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	pipe := func(to, from net.Conn) {
		_, _ = io.Copy(to, from) // Killed relays cause errors.
		to.Close()
	}
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			if server, err := net.Dial("unix", filepath.Join(s.Dir, ".s.PGSQL.5432")); err != nil {
				client.Close()
			} else {
				go pipe(client, server)
				go pipe(server, client)
			}
		}
	}()
	return listener.Addr().(*net.TCPAddr).Port
}
