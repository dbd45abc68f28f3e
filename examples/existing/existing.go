// Package existing adds the SQL middleware to a service whose repositories hold a pool. See
// docs/messages/middleware.md.
package existing

import (
	"context"
	"database/sql"
	"net/http"
	"strings"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/kvonce/kvonce/client/kvpgx"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func serveSQL(ctx context.Context, pool *sql.DB, newRouter func(*sql.DB) http.Handler) (http.Handler, error) {
	if err := sqlinbox.CreateSchema(ctx, pool, sqlinbox.Postgres); err != nil {
		return nil, err
	}
	inbox, err := sqlinbox.Open(ctx, pool, sqlinbox.Postgres, "shop")
	if err != nil {
		return nil, err
	}
	keys := sqlidempotent.Middleware{Inbox: inbox, Principal: userOf,
		Required: []string{}, // existing callers send no key
		Skip:     func(r *http.Request) bool { return strings.HasPrefix(r.URL.Path, "/auth/") },
	}
	router := newRouter(sqlidempotent.Join(pool)) // was newRouter(pool)
	return keys.Wrap(router), nil
}

func servePgx(ctx context.Context, pool *pgxpool.Pool, newRouter func(*kvpgx.Pool) http.Handler) (http.Handler, error) {
	db := stdlib.OpenDBFromPool(pool)         // Open the inbox on db.
	router := newRouter(kvpgx.Join(pool, db)) // was newRouter(pool)
	if err := sqlinbox.CreateSchema(ctx, db, sqlinbox.Postgres); err != nil {
		return nil, err
	}
	inbox, err := sqlinbox.Open(ctx, db, sqlinbox.Postgres, "shop")
	if err != nil {
		return nil, err
	}
	return sqlidempotent.Middleware{Inbox: inbox, Principal: userOf}.Wrap(router), nil
}

// userKey is the context key under which the service's authentication stores the verified user.
type userKey struct{}

// userOf relies on the authentication, so mount that around the handlers of this file.
func userOf(r *http.Request) string {
	user, _ := r.Context().Value(userKey{}).(string)
	return user
}
