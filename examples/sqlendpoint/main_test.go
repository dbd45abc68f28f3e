package main

import (
	"database/sql"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

const guide = "docs/messages/middleware.md"

func TestGuideShowsTestedCode(t *testing.T) {
	doctest.Excerpts(t, guide, "examples/sqlendpoint/main.go", "examples/existing/existing.go",
		"examples/drivers/endpoint.go")
}

func TestResponsesSurviveRestarts(t *testing.T) {
	s := newService(t)
	first := s.start()
	sendRequests(t, s.address)
	require.NoError(t, first.Process.Kill())
	require.Error(t, first.Wait())

	second := s.start()
	sendRequests(t, s.address)
	require.NoError(t, second.Process.Signal(syscall.SIGTERM))
	require.NoError(t, second.Wait())

	// Without its stored response, the declined request would now be charged.
	require.Equal(t, 5400, s.query("UPDATE accounts SET cents = cents + 5000 RETURNING cents"))
	s.start()
	sendRequests(t, s.address)
	require.Equal(t, 5400, s.query("SELECT cents FROM accounts"))
	require.Empty(t, s.output.String())
}

func TestUnverifiedCallerGetsNoStoredResponse(t *testing.T) {
	s := newService(t)
	s.start()
	sendRequests(t, s.address)
	wrongPassword := strings.NewReplacer("127.0.0.1:8080", s.address, "ada:secret", "ada:wrong")
	require.Equal(t, strings.Repeat("unauthorized\n", 3), runRequests(t, wrongPassword))
}

func TestStatementsAlsoRunOnPostgreSQL(t *testing.T) {
	slow.Test(t)
	postgres, err := sqlserver.StartPostgres("fsync=on")
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	defer postgres.Close()
	db, err := sql.Open("pgx", postgres.PostgresDSN())
	require.NoError(t, err)
	defer db.Close()
	_, err = db.Exec(schema)
	require.NoError(t, err)
	require.NoError(t, sqlinbox.CreateSchema(t.Context(), db, sqlinbox.Postgres))
	inbox, err := sqlinbox.Open(t.Context(), db, sqlinbox.Postgres, "orders")
	require.NoError(t, err)
	charge := http.HandlerFunc((&accounts{db: sqlidempotent.Join(db)}).charge)
	keys := sqlidempotent.Middleware{Inbox: inbox, Principal: userOf}
	server := httptest.NewServer(authenticate(keys.Wrap(charge)))
	defer server.Close()
	sendRequests(t, server.Listener.Addr().String())
}

// service is the example's binary, in a directory that also holds its database.
type service struct {
	t            *testing.T
	dir, address string
	output       lockedbuffer.Buffer
}

func newService(t *testing.T) *service {
	s := &service{t: t, dir: t.TempDir(), address: freeport.Address(freeport.Block(t) + 1)}
	out, err := exec.Command("go", "build", "-o", filepath.Join(s.dir, "shop"), ".").CombinedOutput()
	require.NoError(t, err, "%s", out)
	return s
}

func (s *service) start() *exec.Cmd {
	cmd := exec.CommandContext(s.t.Context(), filepath.Join(s.dir, "shop"))
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = s.dir, append(os.Environ(), "LISTEN="+s.address), &s.output, &s.output
	require.NoError(s.t, cmd.Start())
	s.t.Cleanup(func() { _ = cmd.Wait() }) // Cancelling the context has already killed the process.
	require.Eventually(s.t, func() bool {
		conn, err := net.Dial("tcp", s.address)
		return err == nil && conn.Close() == nil
	}, time.Minute, 20*time.Millisecond, "%s", &s.output)
	return cmd
}

// sendRequests runs the guide's commands, and expects the guide's output.
func sendRequests(t *testing.T, address string) {
	out := runRequests(t, strings.NewReplacer("127.0.0.1:8080", address))
	require.Equal(t, doctest.Blocks(t, guide, "responses")[0].Text, out)
}

// runRequests runs the guide's commands with some changes, and returns their output.
func runRequests(t *testing.T, changes *strings.Replacer) string {
	script := changes.Replace(doctest.Blocks(t, guide, "send-request")[0].Text)
	out, err := exec.CommandContext(t.Context(), "bash", "-e", "-c", script).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return string(out)
}

func (s *service) query(statement string) (value int) {
	db, err := sql.Open("sqlite", filepath.Join(s.dir, dsn))
	require.NoError(s.t, err)
	defer db.Close()
	require.NoError(s.t, db.QueryRow(statement).Scan(&value))
	return value
}
