//go:build unix

package conformance

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
)

// order is a request to one of the services. Methods that change it return a copy.
type order struct {
	*testing.T
	cluster    *cluster
	downstream *downstream
	services   map[string]string

	service, method, path, body string
	header                      http.Header
	id                          string // the default key, and the name of the effect
}

// another returns an unrelated request for a variant of the middleware's options.
func (o order) another(variant string) *order {
	o.id, o.method, o.path, o.body = rand.Text(), http.MethodPost, "/"+variant+"/orders", `{"amount": 250}`
	o.header = http.Header{"Idempotency-Key": {o.id}, "X-Effect": {o.id}, "Content-Type": {"application/json"}}
	return &o
}

// anotherEvent is like another, for a variant that takes the key from the body.
func (o order) anotherEvent(variant string) *order {
	event := o.another(variant)
	return event.withBody(fmt.Sprintf(`{"id": %q}`, event.id))
}

func (o order) with(header string, values ...string) *order {
	o.header = o.header.Clone()
	o.header[header] = values
	return &o
}

func (o order) withBody(body string) *order     { o.body = body; return &o }
func (o order) withPath(path string) *order     { o.path = path; return &o }
func (o order) withMethod(method string) *order { o.method = method; return &o }

func (o *order) request() httpRequest {
	return httpRequest{o.method, o.service + o.path, o.header, []byte(o.body)}
}

// anonymousKey returns the message key of a POST request without a user, whose principal is empty.
func (o *order) anonymousKey() string {
	return fmt.Sprintf("request 0:,4:POST,%d:%s,%d:%s,", len(o.path), o.path, len(o.id), o.id)
}

// everywhere calls f with the same request for each service.
func (o order) everywhere(f func(*order)) {
	for _, o.service = range o.services {
		f(&o)
	}
}

// responds checks the response of a request that runs the handler.
func (o *order) responds(status int, body string) httpResponse {
	o.Helper()
	response := sendUntilDone(o.T, o.request())
	require.Equal(o, fmt.Sprint(status, " ", body), fmt.Sprint(response.status, " ", string(response.body)))
	require.Empty(o, response.header.Get("Idempotent-Replayed"))
	return response
}

const doneBody = "done\xff"

func (o *order) succeeds() httpResponse {
	o.Helper()
	return o.responds(http.StatusCreated, doneBody)
}

// replays checks that every service replays a response, and returns these responses.
func (o *order) replays(status int, body string) (responses []httpResponse) {
	o.Helper()
	o.everywhere(func(o *order) {
		response := sendUntilDone(o.T, o.request())
		require.Equal(o, fmt.Sprint(status, " ", body), fmt.Sprint(response.status, " ", string(response.body)), o.describe())
		require.Equal(o, "true", response.header.Get("Idempotent-Replayed"), o.describe())
		responses = append(responses, response)
	})
	return responses
}

func (o *order) describe() string {
	for name, service := range o.services {
		if service == o.service {
			return fmt.Sprintf("%s: %s %s %q", name, o.method, o.path, o.body[:min(len(o.body), 200)])
		}
	}
	return ""
}

// rejected checks that every service responds with a problem, given as "STATUS CODE OUTCOME".
func (o *order) rejected(want string) (responses []httpResponse) {
	o.Helper()
	o.everywhere(func(o *order) {
		response := sendUntilDone(o.T, o.request())
		require.Equal(o, want, problemOf(o.T, response), o.describe())
		responses = append(responses, response)
	})
	return responses
}

func problemOf(t *testing.T, r httpResponse) string {
	t.Helper()
	var p struct {
		Status                       int
		Title, Detail, Code, Outcome string
	}
	require.Equal(t, "application/problem+json", r.header.Get("Content-Type"), "%d %s", r.status, r.body)
	require.NoError(t, json.Unmarshal(r.body, &p))
	require.Equal(t, r.status, p.Status)
	require.NotEmpty(t, p.Title)
	require.NotEmpty(t, p.Detail)
	return fmt.Sprint(p.Status, " ", p.Code, " ", p.Outcome)
}

// inProgress checks that every service reports that the handler is still running.
func (o *order) inProgress() {
	o.Helper()
	o.everywhere(func(o *order) {
		eventually(o.T, "the cluster responds", func() bool {
			response, err := sendTo(o.Context(), o.request())
			require.NoError(o, err)
			require.Equal(o, "1", response.header.Get("Retry-After"))
			return response.status < http.StatusInternalServerError &&
				problemOf(o.T, response) == "409 IN_PROGRESS refused"
		})
	})
}

func (o *order) ran(times int) {
	o.Helper()
	require.Len(o, o.downstream.received(o.id), times)
}

const (
	keyReused    = "422 IDEMPOTENCY_KEY_REUSED refused"
	keyRequired  = "400 IDEMPOTENCY_KEY_REQUIRED not_applied"
	invalidInput = "400 INVALID_ARGUMENT not_applied"
	responseGone = "410 ANSWER_GONE applied"
)
