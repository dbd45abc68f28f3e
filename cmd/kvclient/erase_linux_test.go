package main

import (
	"bytes"
	"context"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const (
	erasurePage = "docs/operations/erasure.md"

	personalValue  = "Ada-Lovelace"
	personalKey    = "customers/42/name"
	personalEntity = "customer-42"
	personalOrder  = "customer-42/order-1"
)

func TestDocumentedErasure(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"deleted data leaves copies":           eraseLeavesCopies,
		"retention removes results, then keys": eraseByRetention,
		"a rebuild removes the rest":           eraseByRebuilding,
	})
}

// storeCustomers starts a node, and stores a key, a message and a dead letter for two customers.
// Only the data of customer 42 contains personalValue.
func storeCustomers(s *site, flags string) *host {
	h := s.cluster(1, "--archive-records=1 "+flags)[0]
	for id, value := range map[string]string{"42": personalValue, "43": "other"} {
		s.works("put customers/" + id + "/name " + value + " --journal @journal-" + id)
		m := client.Message{Key: "customer-" + id + "/order-1", Entity: "customer-" + id, Sequence: 2}
		require.False(s.t, s.deliver(m, value).Duplicate)
		conflict := s.try("inbox process debits " + m.Key + " --timeout 1m --body " + value)
		require.Contains(s.t, conflict.stderr, "CONFLICT")
	}
	return h
}

// deliver processes a message whose handler returns the given result. Like a worker that is killed,
// it leaves its client registered, with a stored response.
func (s *site) deliver(m client.Message, result string) client.Receipt {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), clustertest.ReadyTimeout)
	defer cancel()
	c, err := client.Open(ctx, client.WithEndpoints(s.endpoints...), client.WithLogger(slog.New(slog.DiscardHandler)))
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = c.Close(ctx) }) // The cancelled context keeps it from waiting for a stopped node.
	r, err := c.Consumer("debits").Handle(ctx, m, func(context.Context, *client.Work) ([]byte, error) {
		return []byte(result), nil
	})
	require.NoError(s.t, err)
	return r
}

// holds reports whether the named file, or any file below the named directory, contains the text.
func (s *site) holds(name, text string) (found bool) {
	s.t.Helper()
	require.NoError(s.t, filepath.WalkDir(s.path(name), func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			var content []byte
			content, err = os.ReadFile(path)
			found = found || bytes.Contains(content, []byte(text))
		}
		return err
	}))
	return found
}

func eraseLeavesCopies(t *testing.T, s *site) {
	h := storeCustomers(s, "--audit-log=@audit.log --audit-writes")
	readName := func() {
		h.responds(http.StatusOK, personalValue, http.MethodPost, "/v1/txn",
			`{"then":[{"get":{"key":"`+personalKey+`"}}]}`, "Idempotency-Key", "read-1", "Content-Type", "application/json")
	}
	readName()
	s.works("snapshot save @before.backup")
	require.Contains(t, s.works("inbox dead-letter debits "+personalOrder), personalValue)

	s.runPage(erasurePage, "erase")
	require.Equal(t, "customers/43/name\n", s.works("list customers/"))
	letters := s.works("inbox dead-letters debits")
	require.NotContains(t, letters, personalOrder)
	require.Contains(t, letters, "customer-43/order-1")
	require.Equal(t, exitUsage, s.try("inbox discard debits --keys-from -").code, "an empty list")

	readName()
	require.Contains(t, s.works("inbox get debits "+personalOrder), personalValue)
	require.Contains(t, s.works("watch --prefix customers/42/ --after 0 --count 1"), personalValue)
	s.kvnode("admin snapshot --data-dir @n1")
	s.eventually(func(t *assert.CollectT) {
		audit, err := os.ReadFile(s.path("audit.log"))
		require.NoError(t, err)
		require.Contains(t, string(audit), "inbox discard")
	})
	h.kill()
	for _, name := range []string{"n1", "before.backup", "journal-42"} {
		require.True(t, s.holds(name, personalValue), name)
	}
	require.True(t, s.holds("audit.log", personalKey))
	require.True(t, s.holds("audit.log", personalOrder))
	require.False(t, s.holds("audit.log", personalValue))
	require.NotRegexp(t, personalValue+"|"+personalKey+"|"+personalEntity, h.log.String())
}

// expireResults and expireRecords run the documented commands with the shortest periods, and wait
// for their effect.
func expireResults(s *site) {
	s.runPage(erasurePage, "erase-results", "1h", "1s")
	s.eventually(func(t *assert.CollectT) {
		r := s.try("inbox get debits " + personalOrder)
		require.Equal(t, exitOK, r.code, r.stderr)
		require.NotContains(t, r.stdout, personalValue)
	})
}

func expireRecords(s *site) {
	s.runPage(erasurePage, "erase-records", "7d", "1s", "3d", "1ms")
	s.eventually(func(t *assert.CollectT) {
		require.Equal(t, exitNotFound, s.try("inbox get debits "+personalOrder).code)
		require.Regexp(t, `entities\W+0\b`, s.try("inbox stats").stdout)
	})
}

func eraseByRetention(t *testing.T, s *site) {
	storeCustomers(s, "")
	s.runPage(erasurePage, "erase")
	expireResults(s)
	r := s.deliver(client.Message{Key: personalOrder, Entity: personalEntity, Sequence: 2}, "again")
	require.True(t, r.Duplicate)
	require.Empty(t, r.Result)

	expireRecords(s)
	// Neither the key nor the entity's higher sequence stops the message now.
	r = s.deliver(client.Message{Key: personalOrder, Entity: personalEntity, Sequence: 1}, "again")
	require.False(t, r.Duplicate)
	require.Equal(t, "again", string(r.Result))
}

func eraseByRebuilding(t *testing.T, s *site) {
	h := storeCustomers(s, "")
	s.kvnode("admin snapshot --data-dir @n1")
	s.runPage(erasurePage, "erase")
	expireResults(s)
	expireRecords(s)
	s.runPage(erasurePage, "erase-backup")
	h.kill()

	s.kvnode("restore @erased.backup --id n1 --data-dir @rebuilt --initial-cluster n1=" + h.raft)
	h.start("--data-dir=@rebuilt")
	require.Equal(t, "other", s.works("get customers/43/name"))
	h.kill()
	require.True(t, s.holds("rebuilt", "customers/43/name"), "the search must be able to find stored data")
	for _, text := range []string{personalValue, personalKey, personalEntity} {
		require.True(t, s.holds("n1", text), text)
		require.False(t, s.holds("erased.backup", text), text)
		require.False(t, s.holds("rebuilt", text), text)
	}
}

// The SQL drivers are in another module, so this test uses SQLite's shell with the inbox's schema.
func TestDocumentedSQLErasure(t *testing.T) {
	slow.Test(t)
	shell, err := exec.LookPath("sqlite3")
	if err != nil {
		t.Skip("sqlite3 is not installed")
	}
	schema, err := sqlinbox.Schema(sqlinbox.SQLite)
	require.NoError(t, err)
	const rows = `
		INSERT INTO kvonce_inbox_messages (id, consumer, message_key, fingerprint, state, token)
			VALUES ('42', 'debits', 'customer-42/order-1', 'f', 'done', 't');
		INSERT INTO kvonce_inbox_failures (id, consumer, message_key, expires_at)
			VALUES ('42', 'debits', 'customer-42/order-1', 1);
		INSERT INTO kvonce_inbox_entities (id, consumer, entity, last_sequence, token, expires_at)
			VALUES ('42', 'debits', 'customer-42', 1, 't', 1);`
	const remaining = `
		SELECT message_key FROM kvonce_inbox_messages UNION ALL SELECT message_key FROM kvonce_inbox_failures
		UNION ALL SELECT entity FROM kvonce_inbox_entities;`
	erase := doctest.Blocks(t, "docs/operations/sql-inbox.md", "erase-sql")[0].Text
	script := rows + strings.ReplaceAll(rows, "42", "43") + erase
	script = regexp.MustCompile(`'[^']*'`).ReplaceAllString(script, "CAST($0 AS BLOB)")

	cmd := exec.Command(shell, "-bail", ":memory:")
	cmd.Stdin = strings.NewReader(schema + script + remaining)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Equal(t, "customer-43/order-1\ncustomer-43/order-1\ncustomer-43\n", string(out))
}
