// Command timedrelay is a relay whose destination is simulated, so that the benchmarks can build it
// with a released version too. An event's topic decides how the destination responds.
package main

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"sync/atomic"
	"time"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/kvonce/kvonce/client/sqloutbox"
)

var (
	dialect = flag.String("dialect", "", "postgres or mysql")
	dsn     = flag.String("dsn", "", "the connection string")
	confirm = flag.Duration("confirm", 0, "how long a healthy topic takes to confirm an event")
	every   = flag.Int64("every", 1, "print a line after this many healthy events")

	published atomic.Int64
)

func main() {
	flag.Parse()
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // The benchmark closes the pipe.
		cancel()
	}()
	db, err := sql.Open(map[string]string{"postgres": "pgx", "mysql": "mysql"}[*dialect], *dsn)
	if err != nil {
		log.Fatal(err)
	}
	outbox, err := sqloutbox.Open(ctx, db, sqloutbox.Dialect(*dialect), "events")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("started")
	if err := outbox.Relay(ctx, func(attempt context.Context, e sqloutbox.Event) error {
		return publish(ctx, attempt, e.Topic)
	}); err != nil {
		log.Fatal(err)
	}
}

func publish(relay, attempt context.Context, topic string) error {
	switch topic {
	case "refused":
		return errors.New("connection refused")
	case "silent":
		select {
		case <-attempt.Done():
		case <-relay.Done():
		}
		return errors.New("no response")
	case "slow":
		time.Sleep(30 * time.Millisecond)
		return nil
	}
	time.Sleep(*confirm)
	if published.Add(1)%*every == 0 {
		fmt.Println("published")
	}
	return nil
}
