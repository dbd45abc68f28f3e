//go:build unix

package manual

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"testing"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

type stores struct {
	postgres *sqlserver.Server
	cluster  *localcluster.Cluster
}

func startStores(t *testing.T) stores {
	postgres, err := sqlserver.StartPostgres()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, postgres.Close()) })
	return stores{postgres, clustertest.Start(t, localcluster.Config{Nodes: 1})}
}

func (s stores) kill(ctx context.Context) error {
	s.postgres.Kill()
	_, err := s.cluster.Nodes()[0].Kill(ctx)
	return err
}

func (s stores) restart(ctx context.Context) error {
	err := errors.Join(s.postgres.Start(), s.cluster.Nodes()[0].Start(ctx))
	if err == nil {
		ctx, cancel := context.WithTimeout(ctx, waitTimeout)
		defer cancel()
		_, err = s.cluster.WaitReady(ctx)
	}
	return err
}

// useDatabase creates a schema whose ledger has no unique constraint, so that only the inbox can
// prevent a repeat.
func (a *application) useDatabase(s stores) {
	schema := strings.ReplaceAll(a.name, "-", "_")
	url := "postgresql://postgres@localhost/postgres?host=" + s.postgres.Dir + "&options=-csearch_path%3D" + schema
	a.env = append(a.env, "DATABASE_URL="+url)
	db, err := sql.Open("pgx", s.postgres.PostgresDSN()+" options=-csearch_path="+schema)
	require.NoError(a.t, err)
	a.t.Cleanup(func() { db.Close() })
	db.SetMaxIdleConns(0) // The outage would break them.
	_, err = db.Exec("CREATE SCHEMA " + schema + "; CREATE TABLE debits (position serial, payment text, cents int)")
	require.NoError(a.t, err)
	require.NoError(a.t, sqlinbox.CreateSchema(a.t.Context(), db, sqlinbox.Postgres))
	a.expire = func(key string) {
		const statement = "DELETE FROM kvonce_inbox_messages WHERE message_key = $1 RETURNING 1"
		require.NoError(a.t, db.QueryRow(statement, []byte(key)).Scan(new(int)))
	}
	a.ledger = func() (payments []payment) {
		rows, err := db.Query("SELECT payment, cents FROM debits ORDER BY position")
		require.NoError(a.t, err)
		defer rows.Close()
		for rows.Next() {
			var p payment
			require.NoError(a.t, rows.Scan(&p.id, &p.cents))
			payments = append(payments, a.payment(p.id, p.cents))
		}
		require.NoError(a.t, rows.Err())
		return payments
	}
}

// useCluster reads the ledger from the accounts, each of which has only one payment.
func (a *application) useCluster(s stores) {
	url, prefix := "http://"+s.cluster.Nodes()[0].HTTPAddress(), "accounts/"+a.name+"/"
	a.env = append(a.env, "KVONCE_ENDPOINTS="+url)
	a.ledger = func() (payments []payment) {
		var page struct{ Keys []struct{ Key, Value string } }
		a.await("the cluster lists the accounts", func() bool {
			response, err := http.Get(url + "/v1/kv?limit=1000&prefix=" + prefix)
			if err != nil {
				return false
			}
			defer response.Body.Close()
			return response.StatusCode == http.StatusOK && json.NewDecoder(response.Body).Decode(&page) == nil
		})
		for _, entry := range page.Keys {
			balance, err := strconv.Atoi(entry.Value)
			require.NoError(a.t, err)
			payments = append(payments, a.payment(strings.TrimPrefix(entry.Key, prefix), -balance))
		}
		return payments
	}
}
