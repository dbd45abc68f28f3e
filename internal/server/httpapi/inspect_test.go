package httpapi

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// inspected returns a response with every field that the routes for clients and locks can show.
func inspected() *kvoncev1.Response {
	out := readResponse(true)
	read := out.GetRead()
	read.Locks = []*kvoncev1.LockEntry{{Name: []byte("a"), Key: []byte("a#1"), Token: 1, Held: true, ClientId: 7},
		{Name: []byte("\xff"), Key: []byte("\xff#2"), Token: 2}}
	read.Client = &kvoncev1.ClientView{
		State: kvoncev1.ClientView_REGISTERED, Info: &kvoncev1.ClientInfo{Id: 7, FirstOutstanding: 2},
		Responses: []*kvoncev1.StoredResponse{{Sequence: 1<<53 + 1, Outcome: kvoncev1.Outcome_NOT_APPLIED}},
		Verdicts:  []*kvoncev1.VerdictRange{{First: 1, Last: 1, Outcome: kvoncev1.Outcome_UNKNOWN}},
		Locks:     read.Locks, EphemeralKeys: [][]byte{{'k'}, {0xff}},
		Next: &kvoncev1.ClientRead{AfterSequence: 9, AfterKey: []byte{0xff}},
	}
	return out
}

func inspectionExchanges() (list []exchangeCase) {
	for operation, query := range map[string]string{"GET /v1/clients/show": "?id=7", "GET /v1/locks": "?prefix=a"} {
		list = append(list, []exchangeCase{
			{operation, query, "", "", inspected(), 200},
			{operation, query + "&limit=-1", "", "", nil, 400},
			{operation, query, "", "", notReady, 503},
			{operation, query, "", "", timeout, 504},
		}...)
	}
	return append(list, exchangeCase{"GET /v1/clients/show", "", "", "", nil, 400})
}

func TestClientPageKeepsSequenceNumbersAndCursorsExact(t *testing.T) {
	e := exchangeCase{"GET /v1/clients/show", "?id=7", "", "", inspected(), 200}
	_, w := e.run()
	require.Contains(t, w.Body.String(), `"sequence":"9007199254740993"`)
	require.Contains(t, w.Body.String(), `"/v1/clients/show?after_key=%FF\u0026after_sequence=9\u0026id=7"`)
}
