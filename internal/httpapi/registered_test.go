package httpapi

import (
	"net/http"
	"slices"
	"strings"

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
		for status, code := range map[int]kvoncev1.Code{409: kvoncev1.Code_CANCELLED, 410: kvoncev1.Code_CLIENT_EXPIRED,
			422: kvoncev1.Code_SEQUENCE_REUSED, 507: kvoncev1.Code_ANSWERS_FULL} {
			e.response, e.status = errorResponse(code, kvoncev1.Outcome_NOT_APPLIED), status
			list = append(list, e)
		}
	}
	return list
}
