package integration

import (
	"bytes"
	"context"
	"database/sql"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

// endpoint is an instance of a service with the SQL middleware.
type endpoint struct {
	t      testing.TB
	server *httptest.Server
	logs   lockedbuffer.Buffer
}

// reply has status 0 if there was no response.
type reply struct {
	status   int
	body     string
	replayed bool
}

var (
	created  = reply{status: http.StatusCreated}
	replayed = reply{status: http.StatusCreated, replayed: true}
)

func middlewareOn(inbox *sqlinbox.Inbox) sqlidempotent.Middleware {
	return sqlidempotent.Middleware{Inbox: inbox, Principal: func(*http.Request) string { return "ada" },
		Wait: patience, Timeout: patience}
}

func (b *bank) serve(handler http.Handler) *endpoint {
	e := &endpoint{t: b.t, server: httptest.NewUnstartedServer(handler)}
	e.server.Config.ErrorLog = log.New(io.MultiWriter(&e.logs, b.t.Output()), "", 0)
	e.server.Config.SetKeepAlivesEnabled(false) // The client would repeat a request on a reused connection.
	e.server.Start()
	b.t.Cleanup(e.server.Close)
	return e
}

// poolOf returns a pool with a limit, as another instance would have.
func (b *bank) poolOf(connections int) *sql.DB {
	db := b.connect(b.address)
	db.SetMaxOpenConns(connections)
	return db
}

func (e *endpoint) post(m client.Message) reply { return e.send(e.t.Context(), http.MethodPost, m) }

func (e *endpoint) putWithoutKey(m client.Message) reply {
	return e.send(e.t.Context(), http.MethodPut, client.Message{Body: m.Body})
}

func (e *endpoint) start(m client.Message) <-chan reply {
	replies := make(chan reply, 1)
	go func() { replies <- e.post(m) }()
	return replies
}

func (e *endpoint) send(ctx context.Context, method string, m client.Message) reply {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	request, _ := http.NewRequestWithContext(ctx, method, e.server.URL+"/credits", bytes.NewReader(m.Body))
	if m.Key != "" {
		request.Header.Set("Idempotency-Key", m.Key)
	}
	response, err := e.server.Client().Do(request)
	if err != nil {
		return reply{}
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return reply{response.StatusCode, string(body), response.Header.Get("Idempotent-Replayed") == "true"}
}

func (r reply) requireProblem(t *testing.T, status int, code, outcome string) {
	t.Helper()
	require.Equal(t, status, r.status, r.body)
	require.Contains(t, r.body, fmt.Sprintf(`"code":%q,"outcome":%q`, code, outcome))
}

func executeInRequest(r *http.Request, statement string) error {
	_, err := sqlidempotent.Tx(r.Context()).ExecContext(r.Context(), statement)
	return err
}

// creditAnd returns a handler that applies the payment in its request, and then calls respond.
func creditAnd(respond http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		account, amount := parse(client.Message{Body: body})
		update := fmt.Sprintf("UPDATE accounts SET balance = balance + %d WHERE id = %d", amount, account)
		if err := executeInRequest(r, update); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		respond(w, r)
	}
}

func respondCreated(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusCreated) }

// pausedHandler credits a payment, and responds after resume. It ignores its context.
type pausedHandler struct {
	http.Handler
	started atomic.Int64
	resume  func()
}

func newPausedHandler(t *testing.T) *pausedHandler {
	paused, resume := context.WithCancel(t.Context())
	h := &pausedHandler{resume: resume}
	h.Handler = creditAnd(func(w http.ResponseWriter, r *http.Request) {
		h.started.Add(1)
		<-paused.Done()
		respondCreated(w, r)
	})
	return h
}

func (b *bank) awaitCount(counter *atomic.Int64, n int64) {
	b.t.Helper()
	b.await(fmt.Sprint(n, " requests"), func() bool { return counter.Load() >= n })
}

func counted(arrivals *atomic.Int64, next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		arrivals.Add(1)
		next.ServeHTTP(w, r)
	}
}

func keyFromBody(_ *http.Request, body []byte) (string, error) { return string(body), nil }
