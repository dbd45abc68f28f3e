package sqldb

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"sync"
	"sync/atomic"
	"time"
	"weak"

	"github.com/kvonce/kvonce/client/internal/gincontext"
)

const (
	// identityPatience is how long a write waits for a connection of the inbox's pool, whose only one
	// its own handler may hold. The comparison then continues in the background, up to identityTimeout.
	identityPatience = 500 * time.Millisecond
	identityTimeout  = time.Minute
)

// identityQueries return a session's server, database, user and schema. Connection strings and
// PostgreSQL's system_identifier would confuse different databases, such as two copies of one image.
// The user is the one that logged in, because a transaction may have set a tenant's role.
var identityQueries = map[string]string{
	Postgres: "SELECT extract(epoch FROM pg_postmaster_start_time())::text, current_database()::text, " +
		"session_user::text, COALESCE(current_schema()::text, '')",
	// The upper bits of UUID_SHORT are the server's ID and start time, in both MySQL and MariaDB.
	MySQL: "SELECT CONCAT_WS(' ', @@hostname, @@port, @@datadir, UUID_SHORT() >> 24), COALESCE(DATABASE(), ''), " +
		"CURRENT_USER(), ''",
	SQLite: "SELECT '', file, '', '' FROM pragma_database_list WHERE name = 'main'",
}

// identity tells where a session's statements take effect.
type identity struct{ dialect, server, database, user, schema string }

// matches is false for a database without a name, such as one that SQLite keeps in memory.
func (i identity) matches(other identity) bool { return i == other && i.database != "" }

// RowQuery runs a query in some session, and scans the first row into columns.
type RowQuery func(ctx context.Context, query string, columns ...any) error

func (query RowQuery) identity(ctx context.Context, dialect string) (identity, error) {
	i := identity{dialect: dialect}
	err := query(ctx, identityQueries[dialect], &i.server, &i.database, &i.user, &i.schema)
	return i, err
}

// identities is what an inbox knows about its own database and those of other pools.
type identities struct {
	recorded    atomic.Pointer[identity]
	comparisons sync.Map // by the weak pointer to the other pool
}

// comparison finds out whether another pool leads to the inbox's database.
type comparison struct {
	ready context.Context // done once same is final, or overdue
	same  atomic.Bool
}

// RecordIdentity prepares for [DB.SharesDatabase], which may find no free connection. After an error,
// that method asks again.
func (d DB) RecordIdentity(ctx context.Context) {
	if own, err := d.ownIdentity(ctx); err == nil {
		d.identities.recorded.Store(&own)
	}
}

func (d DB) ownIdentity(ctx context.Context) (identity, error) {
	conn, err := d.Conn(ctx)
	if err != nil {
		return identity{}, err
	}
	defer conn.Close()
	query := RowQuery(func(ctx context.Context, query string, columns ...any) error {
		return conn.QueryRowContext(ctx, query).Scan(columns...)
	})
	return query.identity(ctx, d.Dialect)
}

// SharesDatabase reports whether pool, of which session is a part, has the server, database, user and
// schema of d. It keeps the verdict, but never an error.
//
// It does not ask a handler's session, where a query could disturb open rows or abort the transaction.
func (d DB) SharesDatabase(ctx context.Context, pool *sql.DB, session RowQuery) (bool, error) {
	key := weak.Make(pool)
	entry, known := d.identities.comparisons.Load(key)
	if !known {
		other, err := d.identityInAnyDialect(ctx, session)
		if err != nil {
			return false, err
		}
		ready, finish := context.WithTimeout(context.Background(), identityPatience)
		started := &comparison{ready: ready}
		if entry, known = d.identities.comparisons.LoadOrStore(key, started); known {
			finish()
		} else {
			d.compare(ctx, key, other, started, finish)
		}
	}
	c := entry.(*comparison)
	<-c.ready.Done()
	return c.same.Load(), nil
}

// HasOtherDatabase reports whether [DB.SharesDatabase] has returned false for pool.
func (d DB) HasOtherDatabase(pool *sql.DB) bool {
	entry, known := d.identities.comparisons.Load(weak.Make(pool))
	return known && !entry.(*comparison).same.Load()
}

// identityInAnyDialect starts with PostgreSQL, whose transaction a query in another dialect would abort.
func (d DB) identityInAnyDialect(ctx context.Context, session RowQuery) (identity, error) {
	var failure error
	for _, dialect := range []string{Postgres, MySQL, SQLite} {
		found, err := session.identity(ctx, dialect)
		if err == nil || errors.Is(err, driver.ErrBadConn) {
			return found, err
		}
		if dialect == d.Dialect {
			failure = err
		}
	}
	return identity{}, failure
}

// compare calls finish when c has its verdict. A difference from the recorded identity needs a second
// look, because the server may have restarted since, or the pool may select a schema for each tenant.
func (d DB) compare(ctx context.Context, key weak.Pointer[sql.DB], other identity, c *comparison, finish func()) {
	recorded := d.identities.recorded.Load()
	same := recorded != nil && recorded.matches(other)
	if same || other.dialect != d.Dialect || (recorded != nil && d.Dialect == SQLite) {
		c.same.Store(same)
		finish()
		return
	}
	ctx, cancel := context.WithTimeout(gincontext.Detach(ctx), identityTimeout)
	go func() {
		defer finish()
		defer cancel()
		own, err := d.ownIdentity(ctx)
		if err != nil {
			d.identities.comparisons.Delete(key)
			return
		}
		c.same.Store(own.matches(other))
	}()
}
