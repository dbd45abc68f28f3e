package ownloop

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

const (
	patience   = time.Minute
	retryDelay = 5 * time.Millisecond
)

func startPostgres(t *testing.T) *sqlserver.Server {
	slow.Test(t)
	server, err := sqlserver.StartPostgres("fsync=on")
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { server.Close() })
	return server
}

// A service stands for existing code, which writes through a pool and knows nothing of the inbox.
type service struct {
	t            *testing.T
	pool, joined *sql.DB
	inbox        *sqlinbox.Inbox

	failuresLeft   atomic.Int64 // how many more calls of debit fail after their write
	failedAttempts atomic.Int64 // as the inbox reports them, whatever their cause
}

// newService keeps its tables in a schema of its own.
func newService(t *testing.T, server *sqlserver.Server) *service {
	config, err := pgx.ParseConfig(server.PostgresDSN())
	require.NoError(t, err)
	schema := pgx.Identifier{rand.Text()}.Sanitize()
	config.RuntimeParams["search_path"] = schema
	s := &service{t: t, pool: stdlib.OpenDB(*config)}
	s.joined = sqlidempotent.Join(s.pool)
	t.Cleanup(func() { assert.NoError(t, errors.Join(s.joined.Close(), s.pool.Close())) })

	s.execute("CREATE SCHEMA " + schema)
	s.execute("CREATE TABLE debits (body text)")
	require.NoError(t, sqlinbox.CreateSchema(t.Context(), s.pool, sqlinbox.Postgres))
	// With a timeout, an attempt's context ends with it, which exposes a loop that keeps that context.
	s.inbox, err = sqlinbox.Open(t.Context(), s.pool, sqlinbox.Postgres, "debits",
		sqlinbox.WithObserver(s.observe), sqlinbox.WithHandlerTimeout(patience))
	require.NoError(t, err)
	return s
}

func (s *service) observe(decision consume.Decision) {
	if decision.Status != "processed" && decision.Status != "duplicate" {
		s.failedAttempts.Add(1)
	}
}

func (s *service) debit(ctx context.Context, body []byte) error {
	if _, err := s.joined.ExecContext(ctx, "INSERT INTO debits VALUES ($1)", string(body)); err != nil {
		return err
	}
	if string(body) == "malformed" {
		return consume.GiveUp(errors.New("the body is malformed"))
	}
	if s.failuresLeft.Add(-1) >= 0 {
		return errors.New("the ledger is locked")
	}
	return nil
}

func (s *service) execute(statement string) {
	_, err := s.pool.Exec(statement)
	require.NoError(s.t, err)
}

func (s *service) requireDebits(bodies string) {
	s.t.Helper()
	var found string
	const query = "SELECT coalesce(string_agg(body, ' ' ORDER BY body), '') FROM debits"
	require.NoError(s.t, s.pool.QueryRow(query).Scan(&found))
	require.Equal(s.t, bodies, found)
}

// awaitRetries returns when the loop has had several more chances to mishandle a failing message.
func (s *service) awaitRetries() {
	s.t.Helper()
	enough := s.failedAttempts.Load() + 10
	require.Eventually(s.t, func() bool { return s.failedAttempts.Load() >= enough }, patience, time.Millisecond)
}

type payment struct{ key, body string }

// payments is a list that a loop fills while a test reads it.
type payments struct {
	mu   sync.Mutex
	list []payment
}

func (p *payments) add(key string, body []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.list = append(p.list, payment{key, string(body)})
}

func (p *payments) all() []payment {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.list)
}
