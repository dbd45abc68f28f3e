package httpapi

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	someSecret   = "5ec2e75ec2e75ec2e75ec2e75ec2e75e"
	withSecret   = secretHeader + ": " + someSecret
	someClient   = "cluster_id=c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1c1&client_id=7&first_outstanding=1"
	someSequence = someClient + "&sequence=1&salt=0123456789abcdef"
)

func clientExchanges() (list []exchangeCase) {
	const register = "POST /v1/clients/register"
	registered := &kvoncev1.Response{Code: kvoncev1.Code_OK,
		Result: &kvoncev1.Response_Registered{Registered: &kvoncev1.Registered{ClientId: 7}}}
	for operation, query := range map[string]string{
		register: "?ttl=10s", "POST /v1/clients/keepalive": "?" + someClient, "POST /v1/clients/close": "?" + someClient,
	} {
		responses := map[int]*kvoncev1.Response{200: registered, 501: unknownCommand, 503: notReady, 504: timeout}
		if operation == register {
			responses[409] = errorResponse(kvoncev1.Code_VERIFIER_USED, kvoncev1.Outcome_REFUSED)
			responses[507] = errorResponse(kvoncev1.Code_CLIENTS_FULL, kvoncev1.Outcome_REFUSED)
		} else {
			responses[410] = errorResponse(kvoncev1.Code_CLIENT_EXPIRED, kvoncev1.Outcome_UNKNOWN)
		}
		for status, response := range responses {
			list = append(list, exchangeCase{operation, query, withSecret, "", response, status})
		}
		list = append(list, exchangeCase{operation, query, "", "", nil, 400}, exchangeCase{operation, query, withSecret, `{"ttl":1}`, nil, 400})
	}
	return list
}

// withSequence returns sequenced variants of each write's first successful request, one for each
// status that the client registry adds.
func withSequence(all []exchangeCase) (list []exchangeCase) {
	for _, o := range operations {
		if !slices.Contains(o.parameters, "sequence") {
			continue
		}
		e := all[slices.IndexFunc(all, func(e exchangeCase) bool {
			return e.operation == o.method+" "+o.path && e.status < http.StatusMultipleChoices
		})]
		key, _, _ := strings.Cut(e.target, "?")
		e.target, e.headers = key+"?"+someSequence, withSecret
		if slices.Contains(o.parameters, "ttl") { // a refresh requires it
			e.target += "&ttl=1s"
		}
		for status, code := range map[int]kvoncev1.Code{409: kvoncev1.Code_CANCELLED, 410: kvoncev1.Code_CLIENT_EXPIRED,
			422: kvoncev1.Code_SEQUENCE_REUSED, 507: kvoncev1.Code_ANSWERS_FULL} {
			e.response, e.status = errorResponse(code, kvoncev1.Outcome_NOT_APPLIED), status
			list = append(list, e)
		}
	}
	return list
}

// An earlier attempt may have run, so the rejection of a malformed one is never final.
func TestIncompleteSequencedWritesAreRefused(t *testing.T) {
	type attempt struct{ query, headers, body, want string }
	attempts := []attempt{
		{someSequence, "", "", secretHeader},
		{someSequence, withSecret + "ff", "", secretHeader},
		{someSequence, withSecret + "\nIdempotency-Key: a", "", "Idempotency-Key"},
		{someSequence, withSecret + "\nContent-Encoding: gzip", "", "Content-Encoding"},
		{someSequence, withSecret, strings.Repeat("v", 1001), "max_request_bytes"},
		{someSequence + "&secret=" + someSecret, "", "", "unknown query parameter"},
		{strings.Replace(someSequence, "client_id=7", "client_id=0", 1), withSecret, "", "client_id"},
		{someSequence + "f", withSecret, "", "salt"},
		{"", withSecret, "", "cluster_id is missing"},
		{"cancel", "", "", "cluster_id is missing"},
	}
	fields := strings.Split(someSequence, "&")
	for i, field := range fields {
		name, _, _ := strings.Cut(field, "=")
		others := strings.Join(slices.Delete(slices.Clone(fields), i, i+1), "&")
		attempts = append(attempts, attempt{others, withSecret, "", name + " is missing"}, attempt{field, "", "", ""})
	}
	for _, a := range attempts {
		for _, operation := range []string{"PUT /v1/kv/{key}", "POST /v1/inbox/process/{consumer}/{key}"} {
			_, w := exchangeCase{operation, "k?" + a.query, a.headers, a.body + "{}", nil, 0}.run()
			require.Contains(t, []int{http.StatusBadRequest, http.StatusRequestEntityTooLarge}, w.Code, "%+v", a)
			require.Contains(t, w.Body.String(), a.want)
			require.Contains(t, w.Body.String(), `"outcome":"refused"`)
			require.NotContains(t, w.Body.String(), someSecret)
			require.Empty(t, w.Header().Get("Kvonce-Index"))
		}
	}
}
