package nodetest

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/testhook"
	"github.com/kvonce/kvonce/internal/server/httpapi"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// httpNode gives the same response to every inbox call.
type httpNode struct {
	httpapi.Node
	response *kvoncev1.Response
}

func (n *httpNode) MaxRequestBytes() uint64 { return 1000 }

func (n *httpNode) MaxPayloadBytes() uint64 { return 1000 }

func (n *httpNode) Call(context.Context, *kvoncev1.Request) *kvoncev1.Response {
	return n.response
}

// actionRecorder is a Delivery that records which action was requested, using the HTTP API's name
// for that action.
type actionRecorder struct{ action string }

func (r *actionRecorder) Ack() error { r.action = "ack"; return nil }

func (r *actionRecorder) Retry(time.Duration) error { r.action = "retry"; return nil }

func (r *actionRecorder) DeadLetter(error) error { r.action = "dead_letter"; return nil }

// everyInboxResponse returns responses for every status, and for every combination of code and
// outcome. It also includes a status and a code from a future version.
func everyInboxResponse() (all []*kvoncev1.Response) {
	const fromLaterVersion = 1000
	for _, status := range append(slices.Collect(maps.Keys(kvoncev1.InboxResult_Status_name)), fromLaterVersion) {
		result := &kvoncev1.CommandResult{Inbox: &kvoncev1.InboxResult{Status: kvoncev1.InboxResult_Status(status)}}
		all = append(all, &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED,
			Result: &kvoncev1.Response_Command{Command: result}})
	}
	for _, code := range append(slices.Collect(maps.Keys(kvoncev1.Code_name)), fromLaterVersion) {
		for outcome := range kvoncev1.Outcome_name {
			if kvoncev1.Code(code) != kvoncev1.Code_OK {
				all = append(all, &kvoncev1.Response{Code: kvoncev1.Code(code), Outcome: kvoncev1.Outcome(outcome)})
			}
		}
	}
	return all
}

// goAction returns the action that the Go client reports to the queue for the given response, or ""
// if the client holds a grant.
func goAction(t *testing.T, op string, response *kvoncev1.Response) string {
	var queue actionRecorder
	require.NoError(t, testhook.ReportResponse(op, response, &queue))
	return queue.action
}

func TestHTTPAPIAndGoClientChooseTheSameQueueAction(t *testing.T) {
	node := &httpNode{}
	server := httpapi.NewServer(node, prometheus.NewRegistry()).Handler
	for _, c := range []struct{ op, body string }{
		{"process", `{}`}, {"process", `{"record_failed":true}`}, {"begin", `{"owner":"w"}`}, {"extend", `{"fence":1}`},
		{"complete", `{"fence":1}`}, {"complete", `{"fence":1,"record_failed":true}`}, {"release", `{"fence":1}`},
		{"abandon", `{"fence":1}`}, {"abandon", `{"fence":1,"not_sent":true,"give_up":true}`},
	} {
		for _, node.response = range everyInboxResponse() {
			w := httptest.NewRecorder()
			server.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/v1/inbox/"+c.op+"/c/k", strings.NewReader(c.body)))
			var got struct{ Action string }
			require.NoError(t, json.Unmarshal(w.Body.Bytes(), &got))
			require.Equal(t, goAction(t, c.op, node.response), got.Action, "%v: %v: %s", c, node.response, w.Body)
		}
	}
}
