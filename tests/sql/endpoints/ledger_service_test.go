package endpoints

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"

	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
)

// instanceVariable holds a service in JSON, and makes the test binary an instance of it.
const instanceVariable = "KVONCE_TEST_ENDPOINT"

// poolSize is below an instance's share of the simultaneous duplicates.
const poolSize = 8

// stage is a point at which an instance reports a request to the test, and waits for it.
type stage string

const (
	arrived    stage = "arrived"    // before the middleware
	debited    stage = "debited"    // the handler has locked its first account
	written    stage = "written"    // the handler has made all of its changes
	failed     stage = "failed"     // one of the handler's statements has failed
	responding stage = "responding" // the middleware is sending a success
)

// transfer is the body of a request.
type transfer struct {
	Key             string
	From, To, Cents int
	IgnoreErrors    bool // The handler continues after a failed statement, and reports success.
}

// service moves money. Only the middleware keeps it from doing so twice.
type service struct {
	Database     address
	Access       access
	Listen, Test string

	outbox     *sqloutbox.Outbox
	repository repositoryFunc
}

func runInstance(settings string) error {
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		log.Fatal("the test has exited")
	}()
	var s service
	if err := json.Unmarshal([]byte(settings), &s); err != nil {
		return err
	}
	db, err := s.connect()
	if err != nil {
		return err
	}
	inbox, inboxErr := sqlinbox.Open(context.Background(), db, s.Database.Dialect, "transfers")
	s.outbox, err = sqloutbox.Open(context.Background(), db, s.Database.Dialect, "transfers")
	if err = errors.Join(inboxErr, err); err != nil {
		return err
	}
	once := sqlidempotent.Middleware{Inbox: inbox, Principal: principal}
	return http.ListenAndServe(s.Listen, s.observe(once.Wrap(http.HandlerFunc(s.transfer))))
}

func (s *service) transfer(w http.ResponseWriter, r *http.Request) {
	var t transfer
	if err := json.NewDecoder(r.Body).Decode(&t); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	receipt := t.Key + "/" + rand.Text() // Each run of the handler has another response.
	for _, step := range s.steps(r.Context(), t, receipt) {
		if err := step(); err != nil {
			if s.report(t.Key, failed, err.Error()); !t.IgnoreErrors {
				http.Error(w, err.Error(), http.StatusInternalServerError)
				return
			}
		}
	}
	s.report(t.Key, written, "")
	w.Header().Set("Location", "/transfers/"+receipt)
	w.WriteHeader(http.StatusCreated)
	fmt.Fprint(w, receipt)
}

func (s *service) steps(ctx context.Context, t transfer, receipt string) []func() error {
	r := s.repository(ctx)
	exec := func(statement string, args ...any) func() error {
		return func() error { return r.exec(ctx, s.Database.bind(statement), args...) }
	}
	begin := func() error { return r.begin(ctx) }
	debit := exec("UPDATE accounts SET cents = cents - ? WHERE id = ?", t.Cents, t.From)
	pause := func() error { s.report(t.Key, debited, ""); return nil }
	credit := exec("UPDATE accounts SET cents = cents + ? WHERE id = ?", t.Cents, t.To)
	enter := exec("INSERT INTO entries VALUES (?)", receipt)
	announce := func() error {
		return r.add(ctx, s.outbox, sqloutbox.Event{Key: t.Key, Topic: "transfers", Body: []byte(receipt)})
	}
	commit := func() error { return r.commit(ctx) }
	if t.IgnoreErrors { // Ignoring the failure of its own transaction would lose the transfer on a pool too.
		return []func() error{debit, pause, credit, enter, begin, announce, commit}
	}
	return []func() error{begin, debit, pause, credit, enter, announce, commit}
}

func (s *service) report(key string, at stage, detail string) {
	form := url.Values{"key": {key}, "stage": {string(at)}, "instance": {s.Listen}, "detail": {detail}}
	if _, err := readResponse(http.PostForm(s.Test, form)); err != nil {
		log.Fatal(err)
	}
}

// observe reports the stages outside the middleware.
func (s *service) observe(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		key := r.Header.Get("Idempotency-Key")
		s.report(key, arrived, "")
		next.ServeHTTP(observedWriter{w, func() { s.report(key, responding, "") }}, r)
	})
}

type observedWriter struct {
	http.ResponseWriter
	beforeSuccess func()
}

func (w observedWriter) WriteHeader(status int) {
	if status == http.StatusCreated {
		w.beforeSuccess()
	}
	w.ResponseWriter.WriteHeader(status)
}
