package endpoints

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/legacyrequest"
)

// setup describes a service that moves to SQL.
type setup struct {
	name       string
	legacyKeys bool // The requests are stored as 0.2.0 to 0.10.0 did by default.
	onlyLegacy bool // The records lack the references to their legacy keys, as in version 0.1.0.
	renamed    bool // The route pattern changes in the move.
	unrouted   bool // The middleware sees no route pattern.
	expired    bool // All results expire before the move.
	rerunnable bool
	webhook    bool
}

// behavior is what the old service's handler does with a request.
type behavior int

const (
	succeed behavior = iota
	decline
	respondHugely
	refuse
	fail
	crash
)

func (s setup) principal(r *http.Request) string {
	if s.webhook {
		return idempotent.Anonymous
	}
	return principal(r)
}

func (s setup) keyFunc() func(*http.Request, []byte) (string, error) {
	if !s.webhook {
		return nil
	}
	return func(r *http.Request, _ []byte) (string, error) { return r.Header.Get("Webhook-Id"), nil }
}

func (s setup) mount(renamed bool, h http.Handler) http.Handler {
	if s.unrouted {
		return h
	}
	mux, pattern := http.NewServeMux(), "POST /accounts/{id}"
	if renamed {
		pattern = "POST /accounts/{account}"
	}
	mux.Handle(pattern, h)
	return mux
}

// oldService calls onRun with the downstream key whenever its handler runs.
func (s setup) oldService(t *testing.T, c *client.Client, does behavior, onRun func(string)) http.Handler {
	once := idempotent.Middleware{Client: c, Service: s.name, Principal: s.principal, KeyFunc: s.keyFunc(),
		Rerunnable: s.rerunnable, Deciding: []string{"Currency"}}
	if does == crash {
		once.Lease = 3 * time.Second
	}
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		onRun(idempotent.Key(r.Context()))
		switch does {
		case succeed:
			writeReceipt(w)
		case decline:
			http.Error(w, "declined "+rand.Text(), http.StatusPaymentRequired)
		case respondHugely:
			fmt.Fprint(w, strings.Repeat("x", 300<<10))
		case refuse:
			idempotent.NothingDone(r.Context())
			w.WriteHeader(http.StatusServiceUnavailable)
		case crash:
			_ = c.Close(r.Context()) // The cluster never learns how the attempt ended.
			fallthrough
		case fail:
			w.WriteHeader(http.StatusInternalServerError)
		}
	})
	if s.legacyKeys {
		return s.mount(false, legacyrequest.Wrap(t, once, handler))
	}
	return s.mount(false, once.Wrap(handler))
}

func (s setup) newService(t *testing.T, inbox *sqlinbox.Inbox, onRun func(string)) http.Handler {
	once := sqlidempotent.Middleware{Inbox: inbox, Principal: s.principal, KeyFunc: s.keyFunc(),
		Deciding: []string{"Currency"}, Wait: patience}
	return s.mount(s.renamed, once.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		onRun(sqlidempotent.Key(r.Context()))
		_, err := sqlidempotent.Tx(r.Context()).ExecContext(r.Context(), "UPDATE accounts SET cents = cents + 1")
		assert.NoError(t, err)
		writeReceipt(w)
	})))
}

func writeReceipt(w http.ResponseWriter) {
	w.Header().Set("Location", "/receipts/"+rand.Text())
	w.WriteHeader(http.StatusCreated)
	fmt.Fprint(w, rand.Text())
}

const originalBody, otherBody = `{"cents": 1}`, `{"cents": 2}`

func (s setup) post(h http.Handler, request pastRequest, body string) (_ response, replayed bool) {
	target := "/accounts/7" + strings.Repeat("0", request.pathPadding) + "?notify=1"
	r, w := httptest.NewRequest(http.MethodPost, target, strings.NewReader(body)), httptest.NewRecorder()
	keyHeader := "Idempotency-Key"
	if s.webhook {
		keyHeader = "Webhook-Id"
	}
	r.Header = http.Header{keyHeader: {request.key}, "Content-Type": {"application/json"}, "Currency": {"EUR"}}
	h.ServeHTTP(w, r)
	return response{w.Code, w.Header().Get("Location"), w.Body.String()}, w.Header().Get("Idempotent-Replayed") != ""
}
