// Command deliver passes the messages in its argument to the SQL inbox, and prints each result or
// error code. TestSQLInbox runs it in the examples module, which has a PostgreSQL driver.
package main

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

var dialect, driver, dsn = sqlinbox.Postgres, "pgx", ""

func main() {
	var messages []struct {
		Key, Body, Entity, Raw, Result string
		Sequence                       uint64
	}
	check(json.Unmarshal([]byte(os.Args[1]), &messages))
	ctx, prefix := context.Background(), sqlinbox.WithTablePrefix("shared")
	db, err := sql.Open(driver, dsn)
	check(err)
	check(sqlinbox.CreateSchema(ctx, db, dialect, prefix))
	inbox, err := sqlinbox.Open(ctx, db, dialect, "payments", prefix)
	check(err)
	for _, m := range messages {
		tx, err := db.Begin()
		check(err)
		message := consume.Message{Key: m.Key, Body: []byte(m.Body), Entity: m.Entity, Sequence: m.Sequence,
			Fingerprint: []byte(m.Raw)}
		receipt, err := inbox.Once(ctx, tx, message, func(context.Context, *sql.Tx, consume.Message) ([]byte, error) {
			return []byte(cmp.Or(m.Result, `{"by":"go é"}`)), nil
		})
		check(tx.Commit())
		if e, ok := errors.AsType[*consume.Error](err); ok {
			fmt.Println(string(e.Code))
		} else {
			fmt.Println(string(receipt.Result))
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
