package endpoints

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

const operatorResult = "charged"

var documentedOptions = inboxfile.ImportOptions{DropUnsupportedResults: true, ClosedAsStale: true}

// move is the cut-over of one service.
type move struct {
	setup
	*cluster
	dir string
	// These hold what the old service produced, by request key.
	responses      map[string]response
	downstreamKeys map[string]string
}

// run runs a script in which the service is called "debits", as in the guide.
func (m *move) run(t *testing.T, user, script string) string {
	t.Helper()
	return m.shell(t, user, m.dir, strings.ReplaceAll(script, "debits", m.name))
}

func (m *move) followGuide(t *testing.T, marker string) string {
	t.Helper()
	return m.run(t, "operator", guide(t, marker))
}

func guide(t *testing.T, marker string) string {
	return doctest.Blocks(t, "docs/operations/migration.md", marker)[0].Text
}

func (m *move) recordHistory(t *testing.T) {
	for _, request := range m.history() {
		if request.key == importedKey {
			m.run(t, "operator", "echo "+importedKey+" | kvclient inbox import debits -")
			continue
		}
		old := m.oldService(t, m.connect(t, "service"), request.does, func(key string) { m.downstreamKeys[request.key] = key })
		m.responses[request.key], _ = m.post(old, request, originalBody)
		require.NotEmpty(t, m.downstreamKeys[request.key], "%s did not run: %v", request.key, m.responses[request.key])
		switch request.key {
		case closedKey:
			require.Contains(t, m.run(t, "service", strings.Replace(guide(t, "migrate-endpoint-close"), "24h", "0s", 1)), "1 closed")
		case reusedKey:
			conflict, _ := m.post(old, request, otherBody)
			require.Equal(t, http.StatusUnprocessableEntity, conflict.status)
		}
	}
}

// awaitAll waits until a condition holds for all of the service's records in one state.
func (m *move) awaitAll(t *testing.T, state client.MessageState, holds func(client.MessageRecord) bool) {
	inbox := m.connect(t, "operator").Inbox()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		for record, err := range inbox.FindMessages(t.Context(), m.name, state, client.InboxFilter{}) {
			require.NoError(c, err)
			require.True(c, holds(record), "%+v", record)
		}
	}, patience, 10*poll)
}

// export follows the guide. The database serves to show that its steps and options are necessary.
func (m *move) export(t *testing.T, d *database) {
	m.awaitAll(t, client.MessageInProgress, func(r client.MessageRecord) bool { return r.Lease == 0 && !r.External })
	m.awaitAll(t, client.MessageUncertain, func(r client.MessageRecord) bool { return r.Lease == 0 })
	require.Equal(t, m.webhook, strings.Contains(m.followGuide(t, "migrate-endpoint-list"), reusedKey), "only webhooks keep conflicts")
	if !m.rerunnable {
		m.requireObstacle(t, d, documentedOptions, "may have had an effect")
		m.resolve(t)
		m.requireObstacle(t, d, inboxfile.ImportOptions{DropUnsupportedResults: true}, "ClosedAsStale")
	}
	if m.webhook {
		m.requireObstacle(t, d, documentedOptions, "kvclient inbox discard")
	}
	if m.expired {
		m.run(t, "operator", "kvclient inbox consumer debits --result-retention 1ms --yes")
		m.awaitAll(t, client.MessageCompleted, func(r client.MessageRecord) bool { return r.ResultGone || len(r.Result) == 0 })
		m.requireObstacle(t, d, inboxfile.ImportOptions{ClosedAsStale: true}, "DropUnsupportedResults")
	}
	m.followGuide(t, "migrate-endpoint-export")
}

func (m *move) resolve(t *testing.T) {
	m.run(t, "operator", `
		grep was-applied uncertain.txt > applied.txt
		grep not-applied uncertain.txt > not-applied.txt
		grep with-result uncertain.txt | kvclient inbox resolve debits --keys-from - --applied --result `+operatorResult+`
		grep is-dead uncertain.txt | kvclient inbox resolve debits --keys-from - --dead --reason fraud`)
	m.followGuide(t, "migrate-endpoint-resolve")
}

func (m *move) requireObstacle(t *testing.T, d *database, options inboxfile.ImportOptions, text string) {
	t.Helper()
	m.run(t, "operator", "kvclient inbox export debits > early.jsonl")
	var details string
	options.OnRejected = func(r inboxfile.Rejection) { details += r.Detail + "\n" }
	_, err := m.importFile(t, d, "early.jsonl", options)
	require.Error(t, err)
	require.Contains(t, details, text)
}

func (m *move) importFile(t *testing.T, d *database, name string, options inboxfile.ImportOptions) (*sqlinbox.Inbox, error) {
	inbox, err := sqlinbox.Open(t.Context(), d.db, d.Dialect, m.name)
	require.NoError(t, err)
	file, err := os.Open(filepath.Join(m.dir, name))
	require.NoError(t, err)
	defer file.Close()
	_, err = inbox.Import(t.Context(), file, options)
	return inbox, err
}

func (m *move) importInto(t *testing.T, d *database) *sqlinbox.Inbox {
	inbox, err := m.importFile(t, d, m.name+".jsonl", documentedOptions)
	require.NoError(t, err)
	if m.onlyLegacy {
		const references = "DELETE FROM kvonce_inbox_messages WHERE consumer = ? AND substr(message_key, 1, 8) = ?"
		result, err := d.db.Exec(d.bind(references), []byte(m.name), []byte("request "))
		require.NoError(t, err)
		deleted, err := result.RowsAffected()
		require.NoError(t, err)
		require.EqualValues(t, len(m.history()), deleted)
	}
	return inbox
}
