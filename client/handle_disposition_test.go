package client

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
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/convert"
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

func (r *actionRecorder) Ack() error                { r.action = "ack"; return nil }
func (r *actionRecorder) Retry(time.Duration) error { r.action = "retry"; return nil }
func (r *actionRecorder) DeadLetter(error) error    { r.action = "dead_letter"; return nil }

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
	r := &inboxResponse{Response: response}
	err := r.failure(op, &Message{})
	if response.GetCode() != kvoncev1.Code_OK {
		err = convert.Error(op, "", response, convert.Outcome(response.GetOutcome()))
	}
	d := disposition{action: actionFor(err)}
	switch status := r.result().GetStatus(); {
	case err == nil && status == kvoncev1.InboxResult_GRANTED:
		return ""
	case err == nil && status == kvoncev1.InboxResult_ABANDONED:
		d = (&Consumer{}).newTask(Message{}).afterRelease(&attemptFailure{action: actionWait}, NotApplied, r, nil)
	}
	var queue actionRecorder
	require.NoError(t, d.reportTo(&queue))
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

// notTxnFailures lists the codes for which a handler's transaction and result are not to blame.
var notTxnFailures = []Code{
	// The cluster is unavailable, or its response was lost.
	"NOT_LEADER", "BUSY", "TRANSFERRING", "NOT_READY", "SHUTTING_DOWN", "TOO_OLD", "CLOCK_BEHIND",
	"LEADERSHIP_LOST", "TIMEOUT", "ANSWER_GONE",
	// An operator must free space, upgrade, grant a permission or correct the consumer's options.
	"KEY_SPACE_FULL", "INBOX_FULL", "ANSWERS_FULL", "CLIENTS_FULL", "UNKNOWN_COMMAND", "UNAUTHENTICATED",
	"NOT_ALLOWED", "WRONG_CLUSTER", "RETENTION_TOO_SHORT", "SPAN_TOO_SHORT",
	// The message must run again, but is not at fault.
	"LOCK_LOST", "NOT_RUN",
	// These concern a client's registration or sequence numbers.
	"INVALID", "WRONG_SECRET", "CLIENT_EXPIRED", "UNKNOWN_CLIENT", "STALE_SEQUENCE", "SEQUENCE_REUSED",
	"WINDOW_EXCEEDED", "OUT_OF_ORDER", "CANCELLED", "VERIFIER_USED",
	// These come from calls that a handler's transaction cannot make.
	"INVALID_SETTING", "NAME_UNKNOWN", "ACCESS_FULL", "NO_ADMINISTRATOR", "EPHEMERAL_FULL", "LOCK_HELD",
	"LOCKS_SUSPENDED", "HISTORY_GONE", "MESSAGE_NOT_FOUND", "NOT_RESOLVABLE", "KEY_TAKEN", "VERSION_CHANGED",
}

// The attempt limit applies only to the codes in isTxnFailure. With any other code, a message whose
// transaction can never succeed is retried forever, or stops its consumer.
func TestEveryCodeIsATxnFailureUnlessListed(t *testing.T) {
	all := []Code{CodeCompareFailed} // The client derives this code from a message's status.
	for number := range kvoncev1.Code_name {
		if code := kvoncev1.Code(number); code != kvoncev1.Code_OK && code != kvoncev1.Code_CODE_UNSPECIFIED {
			all = append(all, convert.Code(code))
		}
	}
	require.Subset(t, all, notTxnFailures)

	for _, code := range all {
		err := &Error{Op: "process", Code: code, Outcome: NotApplied}
		if slices.Contains(notTxnFailures, code) {
			assert.False(t, isTxnFailure(err), "%s is in both isTxnFailure and notTxnFailures; remove it from one", code)
			continue
		}
		assert.True(t, isTxnFailure(err), "the attempt limit does not apply to %s; add it to isTxnFailure "+
			"if a handler's transaction or result can cause it, and to notTxnFailures otherwise", code)
	}
}
