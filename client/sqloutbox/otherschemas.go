package sqloutbox

import (
	"context"
	"database/sql"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

const (
	// searchBudget is how long one status check may start queries in other schemas.
	searchBudget = 250 * time.Millisecond
	// passTimePerSchema limits the cost of the search if each of many schemas has a relay.
	passTimePerSchema = time.Second
	// maxNamedSchemas limits the length of a warning.
	maxNamedSchemas = 10
)

// otherSchemas holds the schemas that a relay has yet to search in its current pass.
type otherSchemas struct {
	pending    []string
	nextPassAt time.Time
}

// warnOfUnrelayed continues the search for events that were added to another schema's tables, where
// no relay runs. It ignores errors, because those tables are not the relay's own.
func (s *otherSchemas) warnOfUnrelayed(ctx context.Context, o *Outbox) {
	if o.dialect == SQLite {
		return
	}
	if len(s.pending) == 0 && !time.Now().Before(s.nextPassAt) {
		s.pending, _ = o.db.OtherSchemas(ctx, o.statements)
		s.nextPassAt = time.Now().Add(time.Duration(len(s.pending)) * passTimePerSchema)
	}
	var found []string
	for start := time.Now(); len(s.pending) > 0 && len(found) < maxNamedSchemas && time.Since(start) < searchBudget; {
		if o.hasUnrelayed(ctx, s.pending[0]) {
			found = append(found, s.pending[0])
		}
		s.pending = s.pending[1:]
	}
	if len(found) > 0 {
		o.logger.Warn("other schemas have events that no relay publishes; "+
			"use WithSchema to run a relay for each schema, or to add all events to one schema", "schemas", strings.Join(found, ", "))
	}
}

func (o *Outbox) hasUnrelayed(ctx context.Context, schema string) (found bool) {
	err := o.db.Transact(ctx, sqldb.Housekeeping, func(_ *sql.Conn, tx *sql.Tx) error {
		if limit := o.statements["limit_time"]; limit != "" {
			if _, err := tx.ExecContext(ctx, limit); err != nil {
				return err
			}
		}
		return tx.QueryRowContext(ctx, sqldb.InSchema(o.statements["has_unrelayed"], schema, o.name)).Scan(&found)
	})
	return found && err == nil
}
