package relays

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const (
	idsWarning    = "IDs may not increase"
	alterSequence = "ALTER SEQUENCE kvonce_outbox_events_id_seq "
)

func TestRestartedSequenceWarnsOnce(t *testing.T) { onEach(t, testRestartedSequence, onlyPostgres) }

func testRestartedSequence(f *fixture) {
	f.exec(alterSequence + "RESTART 1000")
	f.add(series("old", "a", 1)...)
	f.postpone("1 = 1")
	f.exec(alterSequence + "RESTART")
	relay := f.start(byTopic)
	f.awaitRound()
	f.awaitWarning(relay, idsWarning)
	f.stop(relay)
	require.Equal(f.t, 1, strings.Count(relay.Log(), idsWarning))

	f.exec(regexp.MustCompile(`SELECT setval.* FROM \w+`).FindString(relay.Log()))
	f.add(series("new", "b", 1)...)
	require.Equal(f.t, 1, f.count("id > 1000"))
	require.Empty(f.t, f.idsRemedy())
}

func TestForbiddenCheckOfIDsIsSkipped(t *testing.T) {
	onEach(t, func(f *fixture) {
		f.exec(alterSequence + "CACHE 10; REVOKE SELECT ON pg_sequence FROM PUBLIC")
		f.exec("ALTER DATABASE " + f.Name + " SET role = " + f.newRole())
		relay := f.start(byTopic)
		f.awaitRound()
		f.stop(relay)
		require.NotContains(f.t, relay.Log(), idsWarning)
	}, onlyPostgres)
}

func TestCheckOfIDs(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	f := newFixture(t, programs[0], sqloutbox.Postgres)
	f.db.SetMaxOpenConns(1) // for SET ROLE
	require.Empty(t, f.idsRemedy())
	f.add(series("topic", "a", 5)...)
	limited := "; SET ROLE " + f.newRole()
	for _, c := range []struct{ change, want string }{
		{"RESTART 6", "^$"},
		{"RESTART 5", "behind"},
		{"RESTART; SELECT nextval('kvonce_outbox_events_id_seq')", "behind"},
		{"CACHE 2" + limited, "caches"},
		{"RESTART" + limited, "^$"},
	} {
		f.exec(alterSequence + c.change)
		remedy := f.idsRemedy()
		require.Regexp(t, c.want, remedy, c.change)
		f.exec("RESET ROLE")
		if _, statement, found := strings.Cut(remedy, " run "); found {
			f.exec(statement)
			require.Empty(t, f.idsRemedy(), c.change)
		}
	}
}

func TestWritersCauseNoWarningOfIDs(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	f := newFixture(t, programs[0], sqloutbox.Postgres)
	done := make(chan error, 1)
	go func() {
		_, err := f.db.Exec(`DO $$ BEGIN FOR n IN 1..3000 LOOP
			INSERT INTO kvonce_outbox_events (outbox, event_key, topic, headers, body, created_at) VALUES ('', n, '', '', '', 0);
			COMMIT; END LOOP; END $$`)
		done <- err
	}()
	for len(done) == 0 && assert.Empty(t, f.idsRemedy()) {
	}
	require.NoError(t, <-done)
}

// newRole returns a role that may use the tables, but not the sequence.
func (f *fixture) newRole() string {
	f.exec("CREATE ROLE " + f.Name + "; GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO " + f.Name)
	return f.Name
}

func (f *fixture) idsRemedy() (remedy string) {
	require.NoError(f.t, f.db.QueryRow(f.statement("check_ids")).Scan(&remedy))
	return remedy
}
