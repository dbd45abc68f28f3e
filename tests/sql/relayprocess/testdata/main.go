// Command relay is the Go program of package relayprocess.
package main

import (
	"bufio"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/kvonce/kvonce/broker/sqlinboxtest/sqlitedriver"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

var (
	lastCall atomic.Int64
	calls    sync.Map // from a call's number to the channel for its result
)

func main() {
	go readResponses()
	ctx, dialect := context.Background(), sqloutbox.Dialect(os.Getenv("RELAY_DIALECT"))
	options := []sqloutbox.Option{
		sqloutbox.WithConcurrency(must(strconv.Atoi(os.Getenv("RELAY_CONCURRENCY")))),
		sqloutbox.WithPublishTimeout(must(time.ParseDuration(os.Getenv("RELAY_TIMEOUT_MS") + "ms"))),
	}
	if destination := os.Getenv("RELAY_DESTINATION"); destination != "" {
		options = append(options, sqloutbox.WithDestination(destination))
	}
	outbox := must(sqloutbox.Open(ctx, must(connect(dialect)), dialect, os.Getenv("RELAY_OUTBOX"), options...))
	fmt.Println("ready")
	log.Fatal(outbox.Relay(ctx, publish))
}

func connect(dialect sqloutbox.Dialect) (*sql.DB, error) {
	switch dialect {
	case sqloutbox.Postgres:
		return sql.Open("pgx", os.ExpandEnv("postgresql://postgres@127.0.0.1:$RELAY_PORT/$RELAY_DATABASE?sslmode=disable"))
	case sqloutbox.MySQL:
		return sql.Open("mysql", os.ExpandEnv("root@tcp(127.0.0.1:$RELAY_PORT)/$RELAY_DATABASE"))
	}
	return sql.Open(sqlitedriver.Name, os.ExpandEnv("$RELAY_DATABASE?_sync=OFF&_busy_timeout=60000"))
}

func publish(ctx context.Context, e sqloutbox.Event) error {
	call, result := fmt.Sprint(lastCall.Add(1)), make(chan error, 1)
	calls.Store(call, result)
	attempt := sqloutbox.AttemptOf(ctx)
	fmt.Printf("%s\t%s\t%s\t%s\t%s\t%d\t%d\n", call, e.Key, e.Topic, e.OrderKey, e.Body,
		attempt.Number, attempt.Age.Milliseconds())
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func readResponses() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fields := strings.Split(lines.Text(), "\t")
		result, _ := calls.LoadAndDelete(fields[0])
		reason := errors.New(fields[2])
		result.(chan error) <- map[string]error{"fail": reason, "giveup": consume.GiveUp(reason)}[fields[1]]
	}
	os.Exit(0)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
