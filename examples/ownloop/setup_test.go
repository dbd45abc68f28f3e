package ownloop

import (
	"context"
	"errors"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
)

func TestOpenInboxJoinsThePool(t *testing.T) {
	pool, err := pgxpool.New(t.Context(), startPostgres(t).PostgresDSN())
	require.NoError(t, err)
	defer pool.Close()
	inbox, joined, err := openInbox(t.Context(), pool)
	require.NoError(t, err)
	_, err = joined.Exec(t.Context(), "CREATE TABLE debits (id serial)")
	require.NoError(t, err)

	declined := errors.New("declined")
	for _, failure := range []error{declined, nil, nil} {
		err := applyOnce(t.Context(), inbox, consume.Message{Key: "payment-1"}, func(ctx context.Context) error {
			_, err := joined.Exec(ctx, "INSERT INTO debits DEFAULT VALUES")
			return errors.Join(err, failure)
		})
		require.ErrorIs(t, err, failure)
	}
	var debits int
	require.NoError(t, joined.QueryRow(t.Context(), "SELECT count(*) FROM debits").Scan(&debits))
	require.Equal(t, 1, debits)
}
