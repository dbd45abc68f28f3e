//go:build go1.27

package integration

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func TestJoinScansTheTypesOfTheDriver(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		db := b.closing(sqlidempotent.Join(b.db))
		f := func(ctx context.Context) error {
			var a, null []string
			var n []int32
			var m map[string]int
			var id int
			const query = `SELECT 1, ARRAY['a','b'], NULL::text[], ARRAY[1,2], '{"a":1}'::jsonb`
			err := db.QueryRowContext(ctx, query).Scan(&id, &a, &null, &n, &m)
			want := []any{1, []string{"a", "b"}, []string(nil), []int32{1, 2}, map[string]int{"a": 1}}
			assert.Equal(t, want, []any{id, a, null, n, m})
			return err
		}
		require.NoError(t, f(t.Context()))
		require.Equal(t, created, b.serve(middlewareOn(b.open()).Wrap(responding(f))).post(payment(0)))
	})
}

func TestJoinReturnsTheScanErrorOfTheDriver(t *testing.T) {
	onEach(t, onlyPostgres, func(t *testing.T, b *bank) {
		const query = "SELECT ARRAY['a', NULL]"
		onPool := b.db.QueryRow(query).Scan(new([]string))
		require.EqualError(t, b.closing(sqlidempotent.Join(b.db)).QueryRow(query).Scan(new([]string)), onPool.Error())
	})
}

func TestJoinRejectsAScanOfAnEmptyResultSet(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.MySQL}, func(t *testing.T, b *bank) {
		b.exec("CREATE PROCEDURE two() BEGIN SELECT 1 AS a FROM accounts WHERE id < 0; SELECT 2 AS b; END")
		rows, err := b.closing(sqlidempotent.Join(b.db)).Query("CALL two()")
		require.NoError(t, err)
		defer rows.Close()
		require.False(t, rows.Next())
		require.Error(t, rows.Scan(new(int)))
	})
}
