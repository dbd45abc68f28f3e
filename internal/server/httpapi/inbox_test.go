package httpapi

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// inboxCalls lists the responses that are specific to each inbox call, by HTTP status. The
// inboxExchanges function adds the responses that all calls share.
var inboxCalls = []struct {
	name, body string
	responses  map[int]*kvoncev1.Response
}{
	{"process", `{"body":"USD 100","txn":{"then":[{"increment":{"key":"n","by":1}}]}}`, map[int]*kvoncev1.Response{
		200: inboxResponse(kvoncev1.InboxResult_DUPLICATE, &kvoncev1.OpResult{Number: 1}), 404: noKey, 409: busy, 412: inboxResponse(kvoncev1.InboxResult_COMPARE_FAILED), 422: reused, 507: inboxFull}},
	{"begin", `{"owner":"w1"}`, map[int]*kvoncev1.Response{200: inboxResponse(kvoncev1.InboxResult_GRANTED), 409: busy, 422: reused, 507: inboxFull,
		503: {Code: kvoncev1.Code_INBOX_FULL, Outcome: kvoncev1.Outcome_NOT_APPLIED, Paused: true},
		504: inboxResponse(kvoncev1.InboxResult_Status(1000))}},
	{"extend", `{"fence":7}`, map[int]*kvoncev1.Response{200: inboxResponse(kvoncev1.InboxResult_GRANTED), 409: inboxResponse(kvoncev1.InboxResult_NOT_EXTENDED)}},
	{"complete", `{"fence":7}`, map[int]*kvoncev1.Response{200: inboxResponse(kvoncev1.InboxResult_PROCESSED), 409: inboxResponse(kvoncev1.InboxResult_FENCED),
		404: noKey, 412: inboxResponse(kvoncev1.InboxResult_COMPARE_FAILED), 507: full}},
	{"abandon", `{"fence":7,"give_up":true}`, map[int]*kvoncev1.Response{200: inboxResponse(kvoncev1.InboxResult_DEAD), 409: inboxResponse(kvoncev1.InboxResult_ABANDONED), 507: inboxFull}},
	{"resolve", `{"verdict":"dead"}`, map[int]*kvoncev1.Response{200: inboxResponse(kvoncev1.InboxResult_CHANGED), 404: missing,
		409: errorResponse(kvoncev1.Code_NOT_RESOLVABLE, kvoncev1.Outcome_NOT_APPLIED), 507: inboxFull}},
	{"redrive", `{"fingerprint":"2c","as":"k2","request_key":"s"}`, map[int]*kvoncev1.Response{200: inboxResponse(kvoncev1.InboxResult_CHANGED), 404: missing,
		409: errorResponse(kvoncev1.Code_KEY_TAKEN, kvoncev1.Outcome_NOT_APPLIED)}},
	{"release", `{"fence":7,"reason":"timeout"}`, map[int]*kvoncev1.Response{200: inboxResponse(kvoncev1.InboxResult_ABANDONED),
		409: inboxResponse(kvoncev1.InboxResult_UNCERTAIN)}},
	{"retry", `{"fingerprint":"2c"}`, map[int]*kvoncev1.Response{200: inboxResponse(kvoncev1.InboxResult_CHANGED), 404: missing,
		409: errorResponse(kvoncev1.Code_KEY_TAKEN, kvoncev1.Outcome_NOT_APPLIED), 507: inboxFull}},
	{"discard", `{"fingerprint":"2c"}`, map[int]*kvoncev1.Response{200: inboxResponse(kvoncev1.InboxResult_CHANGED), 404: missing,
		409: versionChanged}},
	{"stop", `{"reason":"stuck"}`, map[int]*kvoncev1.Response{200: inboxResponse(kvoncev1.InboxResult_CHANGED), 404: missing,
		409: versionChanged, 507: inboxFull}},
	{"unstop", `{"if_version":"v"}`, map[int]*kvoncev1.Response{200: inboxResponse(kvoncev1.InboxResult_CHANGED), 404: missing,
		409: versionChanged}},
}

var versionChanged = errorResponse(kvoncev1.Code_VERSION_CHANGED, kvoncev1.Outcome_NOT_APPLIED)

func inboxExchanges() (list []exchangeCase) {
	addCommonErrors := func(operation, target, body string) {
		list = append(list, exchangeCase{operation, target + "?x=1", "", body, nil, 400}, exchangeCase{operation, target, "", strings.Repeat(" ", 1001), nil, 413},
			exchangeCase{operation, target, "", body, unknownCommand, 501}, exchangeCase{operation, target, "", body, notReady, 503}, exchangeCase{operation, target, "", body, timeout, 504})
	}
	for _, c := range inboxCalls {
		operation := "POST /v1/inbox/" + c.name + "/{consumer}/{key}"
		addCommonErrors(operation, "order/1", c.body)
		list = append(list, exchangeCase{operation, "order/1", "", "", nil, 400}) // the body is an unset variable
		for status, response := range c.responses {
			list = append(list, exchangeCase{operation, "order/1", "", c.body, response, status})
		}
	}
	const batch, messages = "POST /v1/inbox/process-batch/{consumer}", `{"messages":[{"key":"a"},{"key_base64":"/w=="}]}`
	addCommonErrors(batch, "", messages)
	results := &kvoncev1.Response{Code: kvoncev1.Code_OK, Batch: []*kvoncev1.BatchResponse{
		{Code: kvoncev1.Code_OK, Command: inboxResponse(kvoncev1.InboxResult_PROCESSED).GetCommand()}, {Code: kvoncev1.Code_NOT_RUN}}}
	list = append(list, exchangeCase{batch, "", "", messages, results, 200}, exchangeCase{batch, "", "", messages, inboxFull, 507})
	for _, path := range []string{"pause/{consumer}", "resume/{consumer}", "pause-all", "resume-all"} {
		operation := "POST /v1/inbox/" + path
		addCommonErrors(operation, "", "")
		list = append(list, exchangeCase{operation, "", "", "", inboxResponse(kvoncev1.InboxResult_CHANGED), 200},
			exchangeCase{operation, "", "", `{"consumer":"mail"}`, nil, 400})
		if strings.HasSuffix(path, "{consumer}") {
			list = append(list, exchangeCase{operation, "", "", "", inboxFull, 507})
		}
	}
	const consumer = " /v1/inbox/consumer/{consumer}"
	for method, body := range map[string]string{"PUT": `{"retention_ms":5}`, "DELETE": ""} {
		addCommonErrors(method+consumer, "", body)
		list = append(list, exchangeCase{method + consumer, "", "", body, inboxResponse(kvoncev1.InboxResult_CHANGED), 200}, exchangeCase{method + consumer, "", "", body, inboxFull, 507})
	}
	view := &kvoncev1.InboxView{Stats: &kvoncev1.InboxStats{}, Messages: []*kvoncev1.MessageRecord{{MessageKey: []byte("k"), State: kvoncev1.MessageRecord_STALE}},
		Stopped:     []*kvoncev1.MessageRecord{{MessageKey: []byte("s"), Stopped: true, LostGrants: 1, Version: "v"}},
		Consumers:   []*kvoncev1.Consumer{{Name: []byte("payments")}},
		DeadLetters: []*kvoncev1.DeadLetter{{MessageKey: []byte("k\xff"), Fingerprint: []byte("f"), Reason: kvoncev1.DeadLetter_REJECTED}}}
	all, nothing := readResponse(true), readResponse(false)
	all.GetRead().Inbox, nothing.GetRead().Inbox = view, &kvoncev1.InboxView{}
	for _, read := range []struct{ path, target string }{
		{"consumers", ""}, {"messages/{consumer}", ""}, {"dead-letters/{consumer}", ""}, {"dead-letters/{consumer}/{key}", "k"}, {"stats", ""},
		{"message/{consumer}/{key}", "k"}, {"consumer/{consumer}", ""}, {"stopped/{consumer}", ""},
	} {
		operation := "GET /v1/inbox/" + read.path
		list = append(list, exchangeCase{operation, read.target, "", "", all, 200}, exchangeCase{operation, read.target + "?max_age=1s", "", "", nil, 400},
			exchangeCase{operation, read.target, "", "", notReady, 503}, exchangeCase{operation, read.target, "", "", timeout, 504})
		if strings.HasPrefix(read.path, "message/") || strings.HasPrefix(read.path, "consumer/") {
			list = append(list, exchangeCase{operation, read.target, "", "", nothing, 404})
		}
	}
	return list
}

// The consumer name ends at the first slash, and the key is the rest of the path. Both may contain
// any percent-encoded bytes.
func TestConsumerAndKeyAreParsedFromPath(t *testing.T) {
	for path, want := range map[string][]string{
		"/v1/inbox/process/payments/order-9527/1": {"payments", "order-9527/1"},
		"/v1/inbox/process/a%2Fb/%00%2F..":        {"a/b", "\x00/.."},
		"/v1/inbox/process/payments":              nil,
		"/v1/inbox/messages/payments/k":           nil,
		"/v1/inbox/messages/payments%2Fk":         {"payments/k", ""},
		"/v1/inbox/resume/":                       nil,
		"/v1/inbox/process//k":                    nil,
		"/v1/inbox/process/payments/":             nil,
	} {
		method := http.MethodPost
		if strings.Contains(path, "messages") {
			method = http.MethodGet
		}
		r := &request{Request: httptest.NewRequest(method, path, nil)}
		p := r.findOperation()
		require.Equal(t, want == nil, p != nil, path)
		if want != nil {
			require.Equal(t, want, []string{string(r.consumer), string(r.key)})
		}
	}
}

// Keys such as "undefined" come from an unset variable in the producer, so unrelated messages would
// look like duplicates. New messages with such a key are rejected, but existing ones can still be
// resolved.
func TestPlaceholderMessageKeysAreRejected(t *testing.T) {
	for _, c := range []struct {
		target, body string
		rejected     bool
	}{
		{"process/orders/undefined", "{}", true}, {"begin/orders/null", `{"owner":"w"}`, true},
		{"process/orders/null-17", "{}", false}, {"resolve/orders/undefined", `{"verdict":"dead"}`, false},
	} {
		w := httptest.NewRecorder()
		newAPI(stubNode{response: inboxResponse(kvoncev1.InboxResult_CHANGED)}).ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/v1/inbox/"+c.target, strings.NewReader(c.body)))
		require.Equal(t, c.rejected, w.Code == http.StatusBadRequest, "%s: %s", c.target, w.Body)
	}
}
