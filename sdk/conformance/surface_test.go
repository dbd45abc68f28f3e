//go:build unix

package conformance

import (
	"encoding/json"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/wire/codes"
)

// surfaces returns the facts about the public API of each installed SDK, by language.
func (in installation) surfaces(t *testing.T) map[string][]string {
	statuses := map[string]int{}
	for row := range codes.Rows() {
		// The SDKs retry the other responses until they time out.
		if (row.HTTP >= http.StatusBadRequest && row.HTTP < http.StatusServiceUnavailable) || row.HTTP > http.StatusGatewayTimeout {
			statuses[row.Name] = row.HTTP
		}
	}
	argument, err := json.Marshal(statuses)
	require.NoError(t, err)
	facts := map[string][]string{}
	list := func(language, dir string, command ...string) {
		cmd := exec.Command(command[0], append(command[1:], string(argument))...)
		cmd.Dir, cmd.Env, cmd.Stderr = dir, append(os.Environ(), in.env...), t.Output()
		output, err := cmd.Output()
		require.NoError(t, err)
		facts[language] = strings.Split(strings.TrimSpace(string(output)), "\n")
	}
	if in.python != "" {
		list("python", "", in.python, "-B", doctest.Path(t, "sdk/python/tests/surface.py"))
	}
	if in.nodeDir != "" {
		list("typescript", in.nodeDir, "node", "--input-type=module", "--eval", doctest.Read(t, "sdk/typescript/test/surface.mjs"))
	}
	return facts
}

func missingFacts(was, now []string) []string {
	return slices.DeleteFunc(slices.Clone(was), func(fact string) bool { return slices.Contains(now, fact) })
}

// edit changes a file of an SDK. lost is the prefix of the facts that this breaks, or empty if the
// edit is compatible.
type edit struct{ file, from, to, lost string }

// editsByRelease holds the edits of each language. Their files are below the release's sdk/.
var editsByRelease = map[string]map[string][]edit{released.V030: editsOf030, released.V050: editsOf050}

var editsOf030 = map[string][]edit{
	"python": {
		{"python/src/kvonce/__init__.py", `"current_attempt",`, ``, "current_attempt "},
		{"python/src/kvonce/_client.py", `def list_consistent(`, `def listing(`, "Client.list_consistent"},
		{"python/src/kvonce/_client.py", `def get(self, key: Data, *,`, `def get(self, key: Data, *, at: int,`, "Client.get requires"},
		{"python/src/kvonce/_client.py", `prefix: Data = "", *`, `prefix: str = "", *`, "Client.list takes prefix as"},
		{"python/src/kvonce/_client.py", `def close(self)`, `def close(self, wait: bool = True)`, ""},
		{"python/src/kvonce/_entry.py", `ttl: float | None`, `ttl: int | None`, "Entry."},
		{"python/src/kvonce/_errors.py", `(KvonceError, ValueError)`, `(KvonceError)`, "InvalidArgumentError extends ValueError"},
		{"python/src/kvonce/_problem.py", `"CONFLICT": errors.ConflictError`, `"CONFLICT": KvonceError`, "CONFLICT raises ConflictError"},
		{"python/src/kvonce/_cluster.py", `"CLIENT_CLOSED"`, `"CLOSED"`, "code CLIENT_CLOSED"},
	},
	"typescript": {
		{"typescript/dist/index.d.ts", `export type { Stored }`, `export type {}`, "Stored is exported"},
		{"typescript/dist/client.d.ts", ` delete(`, ` remove(`, "Client.delete<"},
		{"typescript/dist/client.d.ts", ` get(key: Data`, ` get(key: string`, "Client.get<"},
		{"typescript/dist/options.d.ts", `token?: string`, `region: string; token?: string`, "ClientOptions requires"},
		{"typescript/dist/options.d.ts", `ttlMs?: number`, `ttl?: number`, "PutOptions.ttlMs"},
		{"typescript/dist/options.d.ts", `signal?: AbortSignal`, `trace?: string; signal?: null | AbortSignal`, ""},
		{"typescript/dist/errors.js", `["CONFLICT", ConflictError]`, `["CONFLICT", KvonceError]`, "CONFLICT raises ConflictError"},
		{"typescript/dist/failure.js", `"UNANSWERED"`, `"NO_RESPONSE"`, "code UNANSWERED"},
	},
}

var editsOf050 = map[string][]edit{
	"python": {
		{"python/src/kvonce/_outbox.py", `max_event_bytes: int =`, `limit: int =`, "SqlOutbox.__init__ "},
		{"python/src/kvonce/_sql.py", `timedelta(days=14)`, `timedelta(days=1)`, "SqlInbox.__init__ defaults"},
		{"python/src/kvonce/_sql.py", `def cleanup_async(`, `def acleanup(`, "SqlInbox.cleanup_async "},
		{"python/src/kvonce/_client.py", `def process_batch(`, `def batch(`, "Client.process_batch "},
		{"python/src/kvonce/asgi.py", `service: str`, `name: str`, "asgi.IdempotencyMiddleware.__init__ "},
		{"python/src/kvonce/testing.py", `"async_twice", `, ``, "testing.async_twice "},
		{"python/src/kvonce/pytest_plugin.py", `def kvnode(`, `def node(`, "pytest_plugin.kvnode "},
	},
	"typescript": {
		{"typescript/dist/outbox.d.ts", ` relay(`, ` run(`, "SqlOutbox.relay<"},
		{"typescript/dist/outboxevent.d.ts", `topic: string`, `id: string; topic: string`, "NewOutboxEvent requires"},
		{"typescript/dist/batch.d.ts", `key: Data`, `id: string; key: Data`, "BatchItem requires"},
		{"typescript/dist/express.d.ts", `function nothingDone(`, `function undo(`, "nothingDone"},
		{"typescript/dist/testing.js", `export async function twice`, `async function twice`, "twice is a value"},
	},
}

// testAPIStillExists checks that every fact about a release's SDKs holds for the current ones.
func testAPIStillExists(t *testing.T, version string, old, current installation) {
	was := old.surfaces(t)
	for language, now := range current.surfaces(t) {
		assert.Empty(t, missingFacts(was[language], now), "no longer true of the %s SDK", language)
	}
	if edits, ok := editsByRelease[version]; ok {
		t.Run("detects incompatible edits", func(t *testing.T) { testEditsAreDetected(t, old, was, edits) })
	}
}

func testEditsAreDetected(t *testing.T, in installation, was map[string][]string, edits map[string][]edit) {
	for language := range was {
		for _, e := range edits[language] {
			path := filepath.Join(in.source, e.file)
			text, err := os.ReadFile(path)
			require.NoError(t, err)
			require.Contains(t, string(text), e.from)
			require.NoError(t, os.WriteFile(path, []byte(strings.Replace(string(text), e.from, e.to, 1)), 0o600))
		}
	}
	for language, now := range in.surfaces(t) {
		unexplained := missingFacts(was[language], now)
		for _, e := range edits[language] {
			if e.lost != "" {
				before := len(unexplained)
				unexplained = slices.DeleteFunc(unexplained, func(fact string) bool { return strings.HasPrefix(fact, e.lost) })
				assert.Less(t, len(unexplained), before, "not detected: %+v", e)
			}
		}
		assert.Empty(t, unexplained, "compatible edits of the %s SDK must pass", language)
	}
}
