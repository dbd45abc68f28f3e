// Once delivers one message to a SQL inbox, and prints the result. A test builds it with a release.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func main() {
	ctx, db := context.Background(), must(sql.Open("pgx", os.Args[1]))
	inbox, tx := must(sqlinbox.Open(ctx, db, sqlinbox.Postgres, "payments")), must(db.Begin())
	fmt.Println(inbox.Once(ctx, tx, consume.Message{Key: "payment-1"},
		func(context.Context, *sql.Tx, consume.Message) ([]byte, error) { return nil, nil }))
	must(0, tx.Commit())
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
