package existing

import (
	"context"
	"database/sql"
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestJobIsEnqueuedOnceAfterItsRowIsCommitted(t *testing.T) {
	pool, err := sql.Open("pgx", startPostgres(t))
	require.NoError(t, err)
	defer pool.Close()
	_, err = pool.Exec("CREATE TABLE exports (id serial)")
	require.NoError(t, err)

	var rowsFound []int // by the worker of each job
	runWorker := func(ctx context.Context, id int64) error {
		var rows int
		assert.NoError(t, pool.QueryRowContext(ctx, "SELECT count(*) FROM exports WHERE id = $1", id).Scan(&rows))
		rowsFound = append(rowsFound, rows)
		return nil
	}
	handler, err := serveSQL(t.Context(), pool, func(db *sql.DB) http.Handler {
		service := &exports{db: db, enqueue: runWorker}
		return inserting(t, func(ctx context.Context, _ string) error { return service.start(ctx) })
	})
	require.NoError(t, err)

	postTwice(handler, "/fails", "key")
	require.Empty(t, rowsFound, "a request that rolls back enqueues nothing")
	postTwice(handler, "/exports", "key")
	require.Equal(t, []int{1}, rowsFound)
}
