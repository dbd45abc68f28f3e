package existing

import (
	"context"
	"database/sql"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

const insert = "INSERT INTO orders VALUES ($1)"

// inserting stores the request's path, and fails afterwards if that is /fails.
func inserting(t *testing.T, exec func(ctx context.Context, path string) error) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		assert.NoError(t, exec(r.Context(), r.URL.Path))
		if r.URL.Path == "/fails" {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		w.WriteHeader(http.StatusCreated)
	})
}

func postTwice(handler http.Handler, path, key string) {
	authenticated := context.WithValue(context.Background(), userKey{}, "ada")
	for range 2 {
		r := httptest.NewRequestWithContext(authenticated, http.MethodPost, path, nil)
		if key != "" {
			r.Header.Set("Idempotency-Key", key)
		}
		handler.ServeHTTP(httptest.NewRecorder(), r)
	}
}

func startPostgres(t *testing.T) (dsn string) {
	slow.Test(t)
	postgres, err := sqlserver.StartPostgres("fsync=on")
	if errors.Is(err, sqlserver.ErrNotInstalled) {
		t.Skip(err)
	}
	require.NoError(t, err)
	t.Cleanup(func() { postgres.Close() })
	return postgres.PostgresDSN()
}

func TestRepositoriesJoinTheRequest(t *testing.T) {
	dsn := startPostgres(t)
	pool, err := sql.Open("pgx", dsn)
	require.NoError(t, err)
	defer pool.Close()
	nativePool, err := pgxpool.New(t.Context(), dsn)
	require.NoError(t, err)
	defer nativePool.Close()
	_, err = pool.Exec("CREATE TABLE orders (path text)")
	require.NoError(t, err)

	plain, err := serveSQL(t.Context(), pool, func(db *sql.DB) http.Handler {
		return inserting(t, func(ctx context.Context, path string) error {
			_, err := db.ExecContext(ctx, insert, path)
			return err
		})
	})
	require.NoError(t, err)
	native, err := servePgx(t.Context(), nativePool, func(db *kvpgx.Pool) http.Handler {
		return inserting(t, func(ctx context.Context, path string) error {
			_, err := db.Exec(ctx, insert, path)
			return err
		})
	})
	require.NoError(t, err)

	for _, path := range []string{"/sql", "/fails", "/auth/login"} {
		postTwice(plain, path, "key")
	}
	postTwice(plain, "/without-key", "")
	postTwice(native, "/pgx", "key")
	postTwice(native, "/fails", "key")
	var paths string
	require.NoError(t, pool.QueryRow("SELECT string_agg(path, ' ' ORDER BY path) FROM orders").Scan(&paths))
	require.Equal(t, "/auth/login /auth/login /pgx /sql /without-key /without-key", paths)
}
