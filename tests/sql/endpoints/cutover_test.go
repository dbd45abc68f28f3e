package endpoints

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

var setups = []setup{
	{name: "current"},
	{name: "current-expired", expired: true},
	{name: "current-rerunnable", rerunnable: true},
	{name: "legacy", legacyKeys: true},
	{name: "legacy-only", legacyKeys: true, onlyLegacy: true},
	{name: "legacy-only-unrouted", legacyKeys: true, onlyLegacy: true, unrouted: true},
	{name: "legacy-renamed", legacyKeys: true, renamed: true},
	{name: "legacy-expired", legacyKeys: true, expired: true},
	{name: "legacy-expired-renamed", legacyKeys: true, expired: true, renamed: true},
	{name: "legacy-rerunnable", legacyKeys: true, rerunnable: true},
	{name: "webhook", webhook: true},
	{name: "webhook-expired", webhook: true, expired: true},
}

// verdict is what a retry gets after the move.
type verdict int

const (
	runs verdict = iota
	original
	gone
	emptySuccess
	resolvedResult
	rejected
)

// pastRequest is a request that the old service has received.
type pastRequest struct {
	key         string // It also tells the operator how to resolve the request.
	does        behavior
	retry       verdict // while its result is retained
	pathPadding int
}

// These requests have a further step in recordHistory.
const closedKey, reusedKey, importedKey = "closed", "reused", "imported"

func (s setup) history() []pastRequest {
	var history []pastRequest
	if s.webhook {
		history = append(history, pastRequest{key: importedKey, retry: gone})
	} else { // It comes first, because the command closes all refused requests.
		history = append(history, pastRequest{key: closedKey, does: refuse, retry: gone})
	}
	history = append(history,
		pastRequest{key: "created", retry: original},
		pastRequest{key: reusedKey, retry: original},
		pastRequest{key: "long-path", retry: original, pathPadding: 2000},
		pastRequest{key: "declined", does: decline, retry: original},
		pastRequest{key: "too-large", does: respondHugely, retry: gone},
		pastRequest{key: "refused", does: refuse, retry: runs},
		pastRequest{key: "failed-not-applied", does: fail, retry: runs},
		pastRequest{key: "crashed-not-applied", does: crash, retry: runs})
	if !s.unrouted { // The cluster would reject a legacy key that contains this path.
		history = append(history, pastRequest{key: "longest-path", retry: original, pathPadding: 5000})
	}
	if s.rerunnable {
		return history
	}
	return append(history,
		// Without a result, their rows look like those of an erased response, which may have been a rejection.
		pastRequest{key: "failed-was-applied", does: fail, retry: gone},
		pastRequest{key: "crashed-was-applied", does: crash, retry: gone},
		pastRequest{key: "failed-with-result", does: fail, retry: resolvedResult},
		pastRequest{key: "failed-is-dead", does: fail, retry: rejected})
}

func (s setup) verdict(request pastRequest) verdict {
	v := request.retry
	// With an expired reference and another pattern, nothing leads to the record, as in the cluster.
	if hasResult := v == original || v == resolvedResult; s.expired && (hasResult || s.renamed) {
		v = gone
	}
	if v == gone && s.webhook {
		return emptySuccess
	}
	return v
}

func TestCutOver(t *testing.T) {
	slow.Test(t)
	c := startCluster(t)
	var moves []*move
	for _, s := range setups { // All histories come first, so that their leases expire together.
		m := &move{s, c, t.TempDir(), map[string]response{}, map[string]string{}}
		m.recordHistory(t)
		moves = append(moves, m)
	}
	rehearsal := startDatabase(t, sqlinbox.SQLite)
	for _, m := range moves {
		m.export(t, rehearsal)
	}
	for _, dialect := range dialects {
		t.Run(string(dialect), func(t *testing.T) {
			d := startDatabase(t, dialect)
			d.createAccounts(t, 1)
			for _, m := range moves {
				inbox := m.importInto(t, d)
				for _, request := range m.history() {
					t.Run(m.name+"/"+request.key, func(t *testing.T) { m.checkRetries(t, inbox, request) })
				}
			}
		})
	}
}

func (m *move) checkRetries(t *testing.T, inbox *sqlinbox.Inbox, request pastRequest) {
	var ranWith, want []string
	if m.verdict(request) == runs {
		want = []string{m.downstreamKeys[request.key]}
	}
	service := m.newService(t, inbox, func(key string) { ranWith = append(ranWith, key) })
	early, _ := m.post(service, request, otherBody) // It must not take the key from the real retry.
	first, replayed := m.post(service, request, originalBody)
	second, _ := m.post(service, request, originalBody)
	require.Equal(t, want, ranWith, "the downstream keys of the handler's runs; the response was %v", first)
	require.Equal(t, first, second)
	switch m.verdict(request) {
	case runs:
		require.Equal(t, http.StatusCreated, first.status, first.body)
		require.Equal(t, http.StatusUnprocessableEntity, early.status, early.body)
	case original:
		require.Equal(t, m.responses[request.key], first)
		require.True(t, replayed)
		require.Equal(t, http.StatusUnprocessableEntity, early.status, early.body)
	case gone:
		require.Equal(t, http.StatusGone, first.status, first.body)
	case emptySuccess:
		require.Equal(t, response{status: http.StatusOK}, first)
	case resolvedResult:
		require.Equal(t, response{status: http.StatusOK, body: operatorResult}, first)
	case rejected:
		require.Equal(t, http.StatusUnprocessableEntity, first.status, first.body)
		require.Contains(t, first.body, `"code":"DEAD"`)
	}
}
