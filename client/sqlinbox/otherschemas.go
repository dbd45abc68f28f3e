package sqlinbox

import (
	"context"
	"database/sql"
	"errors"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// checkKeysAreHere rejects a [WithSchema] that would make the consumer forget its keys.
func (x *Inbox) checkKeysAreHere(ctx context.Context) error {
	if x.schemaName == "" {
		return nil
	}
	schemas, err := x.db.OtherSchemas(ctx, x.statements)
	if len(schemas) == 0 || err != nil { // A search for keys can read a whole table.
		return err
	}
	if found, err := x.hasKeys(ctx, x.names().QuotedSchema()); found || err != nil {
		return err
	}
	for _, schema := range schemas {
		found, err := x.hasKeys(ctx, schema)
		if err != nil && !errors.Is(err, consume.ErrNotAllowed) { // MySQL also lists tables that we cannot read.
			return err
		}
		if found {
			return misconfigured("the consumer %q has keys in schema %s and none in %s, so its messages would be "+
				"applied again; remove WithSchema to keep an inbox per tenant, copy the inbox's rows, "+
				"or give a new consumer its own name", x.consumer, schema, x.names().QuotedSchema())
		}
	}
	return nil
}

func (x *Inbox) hasKeys(ctx context.Context, schema string) (found bool, err error) {
	statement := sqldb.InSchema(x.statements["has_keys"], schema, x.consumer)
	err = x.db.Transact(ctx, sqldb.Housekeeping, func(_ *sql.Conn, tx *sql.Tx) error {
		return x.db.Wrap(tx.QueryRowContext(ctx, statement).Scan(&found))
	})
	return found, err
}
