package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client"
)

const (
	requestTimeout = 10 * time.Second
	entriesPerPage = 100
)

var (
	// A slash in a name would put one account's history inside that of another.
	accountName = regexp.MustCompile(`^[a-z0-9-]{1,64}$`)
	requestID   = regexp.MustCompile(`^[!-~]{1,255}$`)
)

// serve runs the HTTP service until ctx is cancelled.
func serve(ctx context.Context) error {
	c, err := connectWithJournal(ctx)
	if err != nil {
		return err
	}
	defer disconnect(c)

	address := cmp.Or(os.Getenv("LISTEN"), "127.0.0.1:8080")
	server := &http.Server{Addr: address, Handler: newHandler(c), ReadTimeout: requestTimeout}
	failed := make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		return server.Shutdown(context.Background()) // lets running handlers finish
	}
}

type service struct{ client *client.Client }

func newHandler(c *client.Client) http.Handler {
	s := service{c}
	mux := http.NewServeMux() // gRPC adds debug routes to the default mux
	mux.HandleFunc("POST /transfers", s.postTransfer)
	mux.HandleFunc("GET /accounts/{account}/history", s.getHistory)
	return mux
}

func (s service) postTransfer(w http.ResponseWriter, r *http.Request) {
	t, err := parseTransfer(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	switch err := apply(ctx, s.client, t); {
	case err == nil:
		fmt.Fprintln(w, "transferred")
	case errors.Is(err, errDeclined):
		http.Error(w, err.Error(), http.StatusPaymentRequired)
	case errors.Is(err, errIDReused):
		http.Error(w, err.Error(), http.StatusUnprocessableEntity)
	case errors.Is(err, errRejected):
		logFailure("transfer "+t.ID, err)
		http.Error(w, errRejected.Error(), http.StatusConflict)
	default:
		logFailure("transfer "+t.ID, err)
		http.Error(w, "the result is not known yet; retry with the same ID", http.StatusServiceUnavailable)
	}
}

func parseTransfer(r *http.Request) (transfer, error) {
	t := transfer{ID: r.Header.Get("Idempotency-Key"), From: r.PostFormValue("from"), To: r.PostFormValue("to")}
	amount, err := strconv.ParseInt(r.PostFormValue("amount"), 10, 64)
	switch {
	case !requestID.MatchString(t.ID):
		return t, errors.New("the Idempotency-Key header must have 1 to 255 visible ASCII characters")
	case !accountName.MatchString(t.From) || !accountName.MatchString(t.To):
		return t, errors.New("from and to must have 1 to 64 lowercase letters, digits or hyphens")
	case t.From == t.To:
		return t, errors.New("from and to must differ")
	case err != nil || amount <= 0:
		return t, errors.New("amount must be a positive integer")
	}
	t.Amount = amount
	return t, nil
}

func (s service) getHistory(w http.ResponseWriter, r *http.Request) {
	account, after := r.PathValue("account"), r.FormValue("after")
	if !accountName.MatchString(account) {
		http.NotFound(w, r)
		return
	}
	if after != "" && !strings.HasPrefix(after, historyPrefix(account)) {
		http.Error(w, "after must be the key of one of this account's entries", http.StatusBadRequest)
		return
	}
	entries, err := readHistory(r.Context(), s.client, account, after, entriesPerPage)
	if err != nil {
		logFailure("history of "+account, err)
		http.Error(w, "the history is unavailable", http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(entries) // fails only if the caller has disconnected
}

// logFailure also logs the key at which a transaction failed, which the error's text omits.
func logFailure(what string, err error) {
	if failure, ok := errors.AsType[*client.Error](err); ok && failure.Key != "" {
		what += fmt.Sprintf(", at key %q", failure.Key)
	}
	log.Printf("%s: %v", what, err)
}
