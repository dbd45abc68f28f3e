package httpapi

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Preconditions are evaluated as RFC 9110, section 13.1 specifies, and the transaction built from
// them gives the same result.
func TestPreconditionsFollowRFC9110(t *testing.T) {
	for _, c := range []struct {
		match, none string
		holds       []uint64 // the revisions for which the condition holds, out of 0 (missing key), 1, 2 and 3
	}{
		{"", "", []uint64{0, 1, 2, 3}},
		{`*`, "", []uint64{1, 2, 3}},
		{`"2"`, "", []uint64{2}},
		{`"2-json"`, "", []uint64{2}},
		{`"1" , "3"`, "", []uint64{1, 3}},
		{`W/"2"`, "", nil},
		{`"abc", "02", "0", "a,b", ""`, "", nil},
		{"", `*`, []uint64{0}},
		{"", `"2"`, []uint64{0, 1, 3}},
		{"", `W/"2","3"`, []uint64{0, 1}},
		{`*`, `"2"`, []uint64{1, 3}},
		{`"1","2"`, `"2"`, []uint64{1}},
		{`"1"`, `*`, nil},
		{`*`, `*`, nil},
	} {
		r := &request{Request: &http.Request{Header: http.Header{}}}
		for header, value := range map[string]string{"If-Match": c.match, "If-None-Match": c.none} {
			if value != "" {
				r.Header.Set(header, value)
			}
		}
		match, none, p := r.conditions(rawForm, jsonForm)
		require.Nil(t, p)
		both := match.and(none)
		for revision := range uint64(4) {
			want := false
			for _, n := range c.holds {
				want = want || n == revision
			}
			require.Equal(t, want, match.holds(revision) && none.holds(revision), "%+v at %d", c, revision)
			require.Equal(t, want, both.holds(revision), "%+v at %d", c, revision)
			require.Equal(t, want, executesOps(both.txn([]byte("k"), &kvoncev1.Op{}), revision), "%+v at %d", c, revision)
		}
	}
}

// executesOps reports whether a transaction would execute its operations on a key with the given
// mod revision.
func executesOps(t *kvoncev1.Txn, revision uint64) bool {
	all := true
	for _, c := range t.GetCompares() {
		all = all && c.GetRelation() == kvoncev1.Compare_NOT_EQUAL && c.GetModRevision() != revision
	}
	if all {
		return len(t.GetThenOps()) > 0
	}
	return len(t.GetElseOps()) > 0
}

func TestMalformedPreconditionsAreRejected(t *testing.T) {
	for _, text := range []string{`17`, `"17`, `"1" "2"`, `"1",`, `w/"1"`, ``, `*, "1"`} {
		r := &request{Request: &http.Request{Header: http.Header{"If-Match": {text}}}}
		_, _, p := r.conditions(rawForm)
		require.NotNil(t, p, text)
		require.Equal(t, http.StatusBadRequest, p.Status)
	}
}

// The transaction repeats the key for each entity tag, so without a limit a request of a few
// kilobytes could expand to gigabytes.
func TestOversizedPreconditionsAreRejected(t *testing.T) {
	node := stubNode{response: &kvoncev1.Response{Code: kvoncev1.Code_NOT_READY}}
	for _, c := range []struct {
		header string
		tags   int
		code   string
	}{
		{"If-Match", 9, "NOT_READY"},
		{"If-Match", 11, "REQUEST_TOO_LARGE"},
		{"If-None-Match", 11, "REQUEST_TOO_LARGE"},
	} {
		r := httptest.NewRequest(http.MethodPut, "http://localhost/v1/kv/"+strings.Repeat("k", 100), nil)
		r.Header.Set(c.header, strings.TrimSuffix(strings.Repeat(`"7",`, c.tags), ","))
		w := httptest.NewRecorder()
		NewServer(node, prometheus.NewRegistry()).Handler.ServeHTTP(w, r)
		require.Contains(t, w.Body.String(), `"`+c.code+`"`, "%+v", c)
	}
}
