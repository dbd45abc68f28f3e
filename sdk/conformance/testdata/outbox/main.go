// Command outbox is the Go counterpart of the SDKs' outbox programs in docs/sql. It adds an event
// for each argument, or runs a relay if it has none. TestSQLOutbox builds it in the examples module.
package main

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"log"
	"net/http"
	"os"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/kvonce/kvonce/client/sqloutbox"
)

func main() {
	ctx := context.Background()
	db := must(sql.Open("pgx", ""))
	must(db.Exec("CREATE TABLE IF NOT EXISTS accounts (name text, cents integer)"))
	check(sqloutbox.CreateSchema(ctx, db, sqloutbox.Postgres))
	outbox := must(sqloutbox.Open(ctx, db, sqloutbox.Postgres, "accounts-to-statements"))
	if len(os.Args) == 1 {
		check(outbox.Relay(ctx, publish))
	}
	for _, id := range os.Args[1:] {
		tx := must(db.Begin())
		check(outbox.Add(ctx, tx, sqloutbox.Event{Key: id + "/paid", Topic: "payments", OrderKey: "é",
			Headers: map[string]string{"Content-Type": "application/json"},
			Body:    []byte(`{"id":"` + id + `","account":"é","cents":5}`)}))
		check(tx.Commit())
	}
}

func publish(ctx context.Context, e sqloutbox.Event) error {
	url := os.Getenv("STATEMENTS_URL") + "/" + e.Topic
	request := must(http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(e.Body)))
	for name, value := range e.AllHeaders() {
		request.Header.Set(name, value)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return errors.New(response.Status)
	}
	return nil
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
