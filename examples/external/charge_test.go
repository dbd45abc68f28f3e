package external

import (
	"context"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/clienttest"
	"github.com/kvonce/kvonce/examples/internal/logtest"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

// startDatabase runs a PostgreSQL server on a Unix socket until the test ends. The server accepts
// 100 connections.
func startDatabase(t testing.TB) *pgxpool.Pool {
	found, err := filepath.Glob("/usr/lib/postgresql/*/bin/pg_ctl")
	require.NoError(t, err)
	if len(found) == 0 {
		t.Skip("SKIPPED: PostgreSQL is not installed; on Debian, run apt-get install postgresql")
	}
	dir, err := os.MkdirTemp("", "kvonce-postgres-") // the postgres user cannot access t.TempDir
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	run := func(args ...string) {
		cmd := exec.Command(found[0], append(args, "-s", "-w", "-D", filepath.Join(dir, "data"))...)
		cmd.Dir, cmd.SysProcAttr = dir, dropRoot(t, dir)
		cmd.Stderr = t.Output()
		require.NoError(t, cmd.Run())
	}
	run("initdb", "-o", "-A trust -U postgres --no-sync")
	run("start", "-l", filepath.Join(dir, "log"), "-o", "-c listen_addresses='' -k "+dir)
	t.Cleanup(func() { run("stop", "-m", "immediate") })
	db, err := pgxpool.New(t.Context(), "host="+dir+" user=postgres pool_max_conns=90")
	require.NoError(t, err)
	t.Cleanup(db.Close)
	return db
}

// dropRoot lets PostgreSQL start when the test runs as root, which PostgreSQL does not allow. In
// that case it makes the "postgres" user the owner of dir, and returns attributes that run a
// process as that user.
func dropRoot(t testing.TB, dir string) *syscall.SysProcAttr {
	if os.Getuid() != 0 {
		return nil
	}
	u, err := user.Lookup("postgres")
	require.NoError(t, err)
	uid, err := strconv.Atoi(u.Uid)
	require.NoError(t, err)
	gid, err := strconv.Atoi(u.Gid)
	require.NoError(t, err)
	require.NoError(t, os.Chown(dir, uid, gid))
	return &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}}
}

func TestCustomersAreChargedOnce(t *testing.T) {
	logtest.Watch(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	db := startDatabase(t)
	_, err := db.Exec(ctx, schema)
	require.NoError(t, err)
	k, err := client.Open(ctx, client.WithEndpoints(clustertest.Start(t, localcluster.Config{Nodes: 1}).Endpoints()...))
	require.NoError(t, err)
	defer func() { require.NoError(t, k.Close(context.Background())) }()
	external := client.WithExternal(24 * time.Hour) // the table keeps its rows for more than 24 hours
	charges := k.Consumer("charges", external, client.WithExtension())
	handle := func(ctx context.Context, m client.Message) (client.Receipt, error) {
		return charges.Handle(ctx, m, charge(db))
	}

	// A worker charges the customer and crashes before it records the completion. Only its lease
	// is short, because only that one must expire.
	order := client.Message{Key: "order-9527/payment", Body: []byte("USD 100")}
	g, _, err := k.Consumer("charges", external, client.WithLease(3*time.Second)).Begin(ctx, order)
	require.NoError(t, err)
	first, err := charge(db)(ctx, &client.Work{Message: order, Grant: g})
	require.NoError(t, err)

	receipts := clienttest.Twice(t, handle, order, client.Message{Key: "order-9528/payment", Body: []byte("USD 5")})
	require.Equal(t, string(first), string(receipts[0].Result), "the next worker must find the original charge")
	require.Greater(t, receipts[0].Attempts, uint64(1))
	var rows int
	require.NoError(t, db.QueryRow(ctx, "select count(*) from charges").Scan(&rows))
	require.Equal(t, 2, rows)
}
