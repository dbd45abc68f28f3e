package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLedgerRemedies(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){"imported entries": testImportedEntries})
}

func testImportedEntries(t *testing.T, s *site) {
	const (
		imported   = "history/alice/00000000000000009000-00000"
		appendBody = `{"then": [{"put_next": {"prefix": "history/alice/", "value": "new"}}]}`
		remedy     = "with - after the prefix"
	)
	h := s.cluster(1, "")[0]
	s.works("put " + imported + ` "key":"history/alice/`)
	s.shell("kvclient list history/alice/ --values -o json > entries.json")
	require.Contains(t, h.post("/v1/inbox/process/transfers/1", `{"txn": `+appendBody+`}`), remedy)
	require.Contains(t, h.post("/v1/txn", appendBody, "Idempotency-Key", "append-1"), remedy)

	s.works("delete " + imported)
	s.runPage("docs/store/ledger.md", "import-entries")
	s.shell("echo '" + appendBody + "' | kvclient txn")
	entries := strings.Split(s.works("list history/alice/ --values"), "\n")
	require.Equal(t, "history/alice/-00000000000000009000-00000\t"+quoted(`"key":"history/alice/`), entries[0])
	require.True(t, strings.HasSuffix(entries[1], "\tnew"), entries)
}
