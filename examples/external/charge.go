// Package external shows a handler with an external side effect: a charge in PostgreSQL. A worker
// can crash after the database commits and before kvonce records it. Storing the message's business
// key in a unique column makes every retry find the original charge. Unlike the grant's idempotency
// key, the business key does not depend on the consumer's name, so another consumer can restore
// rows that the database has lost.
package external

import (
	"context"
	"strconv"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/kvonce/kvonce/client"
)

const schema = `create table charges (
	id          bigint generated always as identity primary key,
	message_key text not null unique,
	what        text not null
)`

// The no-op update makes the statement return the existing row.
const insert = `insert into charges (message_key, what) values ($1, $2)
	on conflict (message_key) do update set message_key = excluded.message_key
	returning id`

// charge returns a handler whose result is the charge ID. Its consumer needs client.WithExternal.
func charge(db *pgxpool.Pool) client.Handler {
	return func(ctx context.Context, w *client.Work) ([]byte, error) {
		var id int64
		if err := db.QueryRow(ctx, insert, w.Message.Key, string(w.Message.Body)).Scan(&id); err != nil {
			return nil, err // the insert may have committed, so this error must not use NotSent
		}
		return strconv.AppendInt(nil, id, 10), nil
	}
}
