package sqljoin

import (
	"context"
	"database/sql"
	"fmt"
	"strings"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// MariaDB before 11.1 has only the second variable.
var isolationQueries = map[string]string{
	sqldb.Postgres: "SELECT '', current_setting('transaction_isolation')",
	sqldb.MySQL:    "SHOW VARIABLES WHERE Variable_name IN ('transaction_isolation', 'tx_isolation')",
}

// checkIsolation accepts a level that the transaction has or exceeds.
func (t *Tx) checkIsolation(ctx context.Context, level sql.IsolationLevel) error {
	if level == sql.LevelSnapshot { // as in pgx
		level = sql.LevelRepeatableRead
	}
	if t.db.Dialect == sqldb.SQLite || level <= sql.LevelReadUncommitted ||
		(t.db.Dialect == sqldb.Postgres && level == sql.LevelReadCommitted) {
		return nil
	}
	if t.isolation == sql.LevelDefault {
		var variable, name string
		err := t.tx.QueryRowContext(ctx, isolationQueries[t.db.Dialect]).Scan(&variable, &name)
		if err != nil {
			return fmt.Errorf("reading the isolation level: %w", err)
		}
		t.isolation = LevelNamed(name)
	}
	if level > t.isolation {
		return Failure(nil, "a transaction at the level %v cannot join one at %v; "+
			"pass that level to sqlinbox.Open with sqlinbox.WithIsolation", level, t.isolation)
	}
	return nil
}

// warnOfSharedSnapshot asks for a decision, because neither level suits every program: read committed
// has no gap locks.
func (t *Tx) warnOfSharedSnapshot() {
	if t.db.Dialect == sqldb.MySQL && t.configuredIsolation == sql.LevelDefault {
		t.db.WarnOnce("at MySQL's default isolation level, all joined statements of a handler read one snapshot, so a " +
			"read after a lock can miss recent commits; choose a level with sqlinbox.WithIsolation, usually read committed")
	}
}

// LevelNamed returns the level with a name such as "repeatable read", or the default level.
func LevelNamed(name string) sql.IsolationLevel {
	for level := range sql.LevelLinearizable {
		if strings.EqualFold(level.String(), strings.ReplaceAll(name, "-", " ")) {
			return level
		}
	}
	return sql.LevelDefault
}
