// Command wallet moves money between accounts exactly once, and keeps the history of each account.
// See docs/store/ledger.md.
//
//	wallet serve              # serves HTTP on LISTEN
//	wallet export -keep 720h  # copies new entries to SQLite, and deletes old ones from the cluster
//	wallet forget ID          # lets a transfer that a restore has lost run again
//
// For another cluster than that of "kvnode local", set KVONCE_ENDPOINTS to its client addresses.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/client"
)

var errUsage = errors.New("usage: wallet serve | wallet forget ID... | wallet export [-keep DURATION]")

func main() {
	if err := run(os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func run(args []string) error {
	if len(args) == 0 {
		return errUsage
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	command, args := args[0], args[1:]
	switch {
	case command == "serve" && len(args) == 0:
		return serve(ctx)
	case command == "export":
		return runExport(ctx, args)
	case command == "forget" && len(args) > 0:
		return forget(ctx, args)
	}
	return errUsage
}

func runExport(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("wallet export", flag.ExitOnError)
	keep := flags.Duration("keep", 30*24*time.Hour, "how long an entry stays in the cluster, such as 72h")
	_ = flags.Parse(args) // exits on an error
	if flags.NArg() > 0 {
		return errUsage
	}
	return export(ctx, time.Now().Add(-*keep))
}

func connect(ctx context.Context, options ...client.Option) (*client.Client, error) {
	endpoints := cmp.Or(os.Getenv("KVONCE_ENDPOINTS"), "127.0.0.1:4101,127.0.0.1:4102,127.0.0.1:4103")
	return client.Open(ctx, append(options, client.WithEndpoints(endpoints))...)
}

func connectWithJournal(ctx context.Context) (*client.Client, error) {
	journal := os.ExpandEnv("$HOME/wallet.journal") // Every run must find the same file.
	// If the service is down for longer than 24 hours, only the outcomes of its last transfers remain.
	return connect(ctx, client.WithJournal(journal))
}

// disconnect uses a context of its own, because a signal may have cancelled that of the program.
func disconnect(c *client.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	if err := c.Close(ctx); err != nil {
		log.Print(err)
	}
}
