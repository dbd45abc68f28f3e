// Command sqlendpoint serves POST /charges, and debits an account in SQLite once for each
// Idempotency-Key. See docs/messages/middleware.md.
package main

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	_ "modernc.org/sqlite"

	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

// These settings sync each commit, and make a transaction wait for other writers.
const dsn = "shop.db?_journal_mode=WAL&_sync=FULL&_busy_timeout=5000&_txlock=immediate"

const schema = `CREATE TABLE IF NOT EXISTS accounts (name text PRIMARY KEY, cents bigint NOT NULL);
	INSERT INTO accounts VALUES ('ada', 1000) ON CONFLICT DO NOTHING`

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	pool, err := sql.Open("sqlite", dsn)
	if err != nil {
		return err
	}
	defer pool.Close()
	if _, err := pool.ExecContext(ctx, schema); err != nil {
		return err
	}
	if err := sqlinbox.CreateSchema(ctx, pool, sqlinbox.SQLite); err != nil {
		return err
	}
	inbox, err := sqlinbox.Open(ctx, pool, sqlinbox.SQLite, "orders") // the same name on all instances
	if err != nil {
		return err
	}

	keys := sqlidempotent.Middleware{Inbox: inbox, Principal: userOf}
	accounts := &accounts{db: sqlidempotent.Join(pool)}
	mux := http.NewServeMux()
	mux.Handle("POST /charges", authenticate(keys.Wrap(http.HandlerFunc(accounts.charge))))

	address := cmp.Or(os.Getenv("LISTEN"), "127.0.0.1:8080")
	server := &http.Server{Addr: address, Handler: mux, ReadTimeout: 10 * time.Second}
	go func() {
		if err := server.ListenAndServe(); err != http.ErrServerClosed {
			log.Fatal(err)
		}
	}()
	<-ctx.Done()
	return server.Shutdown(context.Background()) // lets running handlers commit
}

type userKey struct{}

// authenticate stands for your own authentication, which must run outside Wrap.
func authenticate(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		user, password, _ := r.BasicAuth()
		if user != "ada" || password != "secret" {
			http.Error(w, "unauthorized", http.StatusUnauthorized)
			return
		}
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), userKey{}, user)))
	})
}

// userOf returns the user that authenticate has verified.
func userOf(r *http.Request) string {
	user, _ := r.Context().Value(userKey{}).(string)
	return user
}

type accounts struct{ db *sql.DB }

func (a *accounts) charge(w http.ResponseWriter, r *http.Request) {
	cents, err := strconv.ParseInt(r.FormValue("cents"), 10, 64)
	if err != nil || cents <= 0 {
		http.Error(w, "cents must be a positive integer", http.StatusBadRequest)
		return
	}
	ctx := r.Context() // leads a.db to the request's transaction
	var balance int64
	err = a.db.QueryRowContext(ctx,
		"UPDATE accounts SET cents = cents - $1 WHERE name = $2 AND cents >= $1 RETURNING cents",
		cents, userOf(r)).Scan(&balance)
	switch {
	case errors.Is(err, sql.ErrNoRows):
		sqlidempotent.CommitRejection(ctx) // A late retry must not succeed after a deposit.
		http.Error(w, "declined", http.StatusPaymentRequired)
	case err != nil:
		log.Print(err)
		http.Error(w, "internal error", http.StatusInternalServerError) // rolls back
	default:
		w.WriteHeader(http.StatusCreated)
		fmt.Fprintf(w, "charged, %d cents left\n", balance)
	}
}
