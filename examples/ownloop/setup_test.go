package ownloop

import (
	"context"
	"errors"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
)

func TestInboxesShareOneJoinedPool(t *testing.T) {
	pool, err := pgxpool.New(t.Context(), startPostgres(t).PostgresDSN())
	require.NoError(t, err)
	defer pool.Close()
	db, joined := joinPool(pool)
	_, err = joined.Exec(t.Context(), "CREATE TABLE debits (id serial)")
	require.NoError(t, err)

	for _, name := range []string{"debits", "fees"} {
		inbox, err := openInbox(t.Context(), db, name)
		require.NoError(t, err)
		for _, failure := range []error{errors.New("declined"), nil, nil} {
			err := inbox.Apply(t.Context(), consume.Message{Key: "payment-1"}, func(ctx context.Context) error {
				_, err := joined.Exec(ctx, "INSERT INTO debits DEFAULT VALUES")
				return errors.Join(err, failure)
			})
			require.ErrorIs(t, err, failure)
		}
	}
	var debits int
	require.NoError(t, joined.QueryRow(t.Context(), "SELECT count(*) FROM debits").Scan(&debits))
	require.Equal(t, 2, debits)
}
