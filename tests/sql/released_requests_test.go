package integration

import (
	"cmp"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// recordedRequests are the requests of a dump, with the statuses that they were given. Each path is
// also its request's key.
var recordedRequests = map[string]int{
	"/orders?currency=BRL": http.StatusCreated,
	"/declined":            http.StatusPaymentRequired,
	"/webhook":             http.StatusOK,
}

const recordedResponse = "olá \x00\xff"

// A retry that reaches an upgraded service must get the response that the earlier release stored.
func TestResponsesOfEarlierReleasesAreReplayed(t *testing.T) {
	t.Parallel()
	for _, version := range released.Versions[slices.Index(released.Versions, released.V080):] {
		dir := doctest.Path(t, "internal/testkit/released/record/testdata/"+version[:7]+"/sql")
		for _, dialect := range allDialects {
			t.Run(released.Numbers[version]+"/"+string(dialect), func(t *testing.T) {
				t.Parallel()
				loadDump(t, dialect, readDump(t, filepath.Join(dir, string(dialect)+".requests"))).requireReplays()
			})
		}
	}
}

// With -record, this test saves the SQL middleware's part of a release's recording.
func TestDumpOfCurrentVersionReplaysResponses(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox := b.open(sqlinbox.WithRetention(century))
		for path, status := range recordedRequests {
			response := sendRecorded(inbox, path, "5", func(w http.ResponseWriter, r *http.Request) {
				require.NoError(t, executeInRequest(r, "UPDATE accounts SET balance = 0"))
				sqlidempotent.CommitRejection(r.Context())
				w.Header().Set("Location", path)
				w.WriteHeader(status)
				_, _ = io.WriteString(w, recordedResponse)
			})
			require.Equal(t, status, response.Code)
		}
		name := filepath.Join(cmp.Or(*recordTo, t.TempDir()), string(b.Dialect)+".requests")
		schema, err := sqlinbox.Schema(b.Dialect)
		require.NoError(t, err)
		saveDump(t, name, schema, b.dumpTable("kvonce_inbox_messages", "*"))
		loadDump(t, b.Dialect, readDump(t, name)).requireReplays()
	})
}

func (b *bank) requireReplays() {
	t, inbox := b.t, b.open()
	unreachable := func(_ http.ResponseWriter, r *http.Request) { t.Errorf("%s ran again", r.URL) }
	for path, status := range recordedRequests {
		response := sendRecorded(inbox, path, "5", unreachable)
		require.Equal(t, status, response.Code, path)
		require.Equal(t, recordedResponse, response.Body.String())
		require.Equal(t, path, response.Header().Get("Location"))
		require.Equal(t, "true", response.Header().Get("Idempotent-Replayed"))
		require.Equal(t, http.StatusUnprocessableEntity, sendRecorded(inbox, path, "6", unreachable).Code, path)
	}
}

func sendRecorded(inbox *sqlinbox.Inbox, path, amount string, handler http.HandlerFunc) *httptest.ResponseRecorder {
	request := httptest.NewRequest(http.MethodPost, path, strings.NewReader(`{"amount": `+amount+`}`))
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Idempotency-Key", path)
	middleware := middlewareOn(inbox)
	if path == "/webhook" {
		middleware.KeyFunc = func(*http.Request, []byte) (string, error) { return path, nil }
	}
	response := httptest.NewRecorder()
	middleware.Wrap(handler).ServeHTTP(response, request)
	return response
}
