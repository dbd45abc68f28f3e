// Package relays runs the same scheduling cases against the outbox relay of every language. The
// subtests are named LANGUAGE/DIALECT. .ci/README.md says how to enable a language.
package relays

import (
	"database/sql"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/sqlinboxtest/relayprocess"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/parallel"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

var (
	programs  []*relayprocess.Program // Go is first.
	servers   = map[sqloutbox.Dialect]*server{sqloutbox.Postgres: {}, sqloutbox.MySQL: {}}
	databases atomic.Int64
	// turns limits the tests that use the CPU at once. Tests that wait for it count as running.
	turns = make(chan struct{}, 8)
)

func TestMain(m *testing.M) {
	parallel.SetDefault(1000)
	flag.Parse()
	dir, err := os.MkdirTemp("", "kvonce-relays-")
	check(err)
	programs = relayprocess.Programs(dir, "")
	base, release, err := freeport.Reserve()
	check(err)
	defer release()
	for dialect, s := range servers {
		base++
		s.Address = relayprocess.Address{Dialect: dialect, Port: base, Name: string(dialect)}
	}
	m.Run()
	for _, s := range servers {
		if s.process != nil {
			check(s.process.Close())
		}
	}
	check(os.RemoveAll(dir))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// server starts when the first test needs it, and is shared by all tests.
type server struct {
	relayprocess.Address
	once    sync.Once
	process *sqlserver.Server
	err     error
}

func newDatabase(t *testing.T, dialect sqloutbox.Dialect) relayprocess.Address {
	if dialect == sqloutbox.SQLite {
		return relayprocess.Address{Dialect: dialect, Name: filepath.Join(t.TempDir(), "outbox.db")}
	}
	s := servers[dialect]
	s.once.Do(func() { s.process, s.err = s.StartServer() })
	require.NoError(t, s.err)
	a, db := s.Address, connect(t, s.Address)
	defer db.Close()
	a.Name = fmt.Sprint("test", databases.Add(1))
	_, err := db.Exec("CREATE DATABASE " + a.Name)
	require.NoError(t, err)
	return a
}

func connect(t *testing.T, a relayprocess.Address) *sql.DB {
	db, err := sql.Open(a.DataSource())
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	db.SetMaxOpenConns(2)
	require.NoError(t, db.Ping())
	return db
}

// trait says where and how a case runs.
type trait int

const (
	// everyDialect is for a case in which the SDKs' own database code matters. The SDKs run other cases
	// only on PostgreSQL, unless the run is full.
	everyDialect trait = iota
	// onlyServers is for a case that needs two writers at once, which SQLite does not allow.
	onlyServers
	// onlyPostgres is for a case about its planner or its sequences.
	onlyPostgres
	// waits is for a case that mostly waits, and so needs no turn.
	waits
)

// onEach runs a case for each language and dialect, in parallel.
func onEach(t *testing.T, test func(*fixture), traits ...trait) {
	slow.Test(t)
	t.Parallel()
	for i, program := range programs {
		t.Run(strings.Fields(program.Name)[0], func(t *testing.T) {
			t.Parallel()
			for _, dialect := range program.Dialects {
				selected := dialect == sqloutbox.Postgres || i == 0 || slices.Contains(traits, everyDialect) || slow.Full()
				if slices.Contains(traits, onlyPostgres) {
					selected = dialect == sqloutbox.Postgres
				}
				if !selected || (dialect == sqloutbox.SQLite && slices.Contains(traits, onlyServers)) {
					continue
				}
				t.Run(string(dialect), func(t *testing.T) {
					t.Parallel()
					if !slices.Contains(traits, waits) {
						turns <- struct{}{}
						t.Cleanup(func() { <-turns })
					}
					test(newFixture(t, program, dialect))
				})
			}
		})
	}
}
