package main

import (
	"archive/zip"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

func buildCurrent(t *testing.T) released.Programs {
	t.Helper()
	slow.Test(t)
	return released.Programs{Node: clustertest.Build(t), Client: clustertest.BuildClient(t)}
}

// startCurrent starts a node of the current version on the given data directory.
func startCurrent(t *testing.T, dir string) *node {
	t.Helper()
	programs := buildCurrent(t)
	n, err := start(within(t), programs, dir)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, n.stop()) })
	return n
}

// within returns a context with a long timeout. Unlike t.Context, the context stays valid during
// cleanup functions that are registered after this call.
func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 5*clustertest.ReadyTimeout)
	t.Cleanup(cancel)
	return ctx
}

// forEachRelease runs f for each released version, passing the version's recorded state and a copy
// of its data.
func forEachRelease(t *testing.T, f func(t *testing.T, data string, s *recordedState)) {
	forEachVersion(t, released.Versions, f)
}

func forEachVersion(t *testing.T, versions []string, f func(t *testing.T, data string, s *recordedState)) {
	for _, version := range versions {
		t.Run(released.Numbers[version], func(t *testing.T) {
			text, err := os.ReadFile(filepath.Join(recordDir(version), stateFile))
			require.NoError(t, err)
			var s recordedState
			require.NoError(t, json.Unmarshal(text, &s))
			z, err := zip.OpenReader(filepath.Join(recordDir(version), dataFile))
			require.NoError(t, err)
			defer func() { require.NoError(t, z.Close()) }()
			data := clustertest.TempDir(t)
			require.NoError(t, os.CopyFS(data, z))
			f(t, data, &s)
		})
	}
}

// Everything in the last release's public interface still exists. Additions are allowed.
func TestPublicInterfaceOfLastReleaseStillExists(t *testing.T) {
	n := startCurrent(t, clustertest.TempDir(t))
	now, err := n.publicInterface(within(t))
	require.NoError(t, err)
	recorded, err := os.ReadFile(filepath.Join("testdata", interfaceFile))
	require.NoError(t, err)
	was := strings.Split(strings.TrimSpace(string(recorded)), "\n")
	require.Empty(t, missing(was, now), "the last release had these; if you removed them on purpose, "+
		"delete their lines from %s and add an upgrade step to the changelog", interfaceFile)
}

// missing returns the elements of the first list that are not in the second list.
func missing(was, now []string) []string {
	return slices.DeleteFunc(slices.Clone(was), func(p string) bool { return slices.Contains(now, p) })
}

// Restoring a release's snapshot produces the recorded digest, and replaying the rest of the log
// produces the recorded final digest.
func TestSnapshotAndLogFromEarlierReleaseMatchRecordedDigests(t *testing.T) {
	forEachRelease(t, func(t *testing.T, data string, s *recordedState) {
		state, _ := openSnapshot(t, data, s)
		require.Equal(t, s.Snapshot.Applied, state.Index())
		require.Equal(t, s.Snapshot.Digest, fmt.Sprintf("%016x", state.Digest()))

		replay(t, openLog(t, data), state, s.Last.Applied)
		require.Equal(t, s.Last.Digest, fmt.Sprintf("%016x", state.Digest()))
	})
}

// Offline recovery of a release's data directory yields the recorded state.
func TestDataFromEarlierReleaseCanBeRecovered(t *testing.T) {
	forEachRelease(t, func(t *testing.T, data string, s *recordedState) {
		left, err := datadir.Recover(filepath.Join(data, "node"), "", false)
		require.NoError(t, err)
		require.Equal(t, s.Last.Digest, fmt.Sprintf("%016x", left.State.Digest()))
	})
}

// A current node starts on a release's data directory and returns the recorded responses to reads
// and retries. The retries change nothing.
func TestCurrentNodeServesDataFromEarlierRelease(t *testing.T) {
	forEachRelease(t, func(t *testing.T, data string, s *recordedState) {
		n := startCurrent(t, filepath.Join(data, "node"))
		n.tokens = s.Tokens
		state, err := n.state(within(t))
		require.NoError(t, err)
		require.Equal(t, s.Last.Tombstones, state.Tombstones)
		require.Equal(t, s.Last.Stored, state.Stored)

		requireSameResponses(t, n, s.Responses)
		state, err = n.state(within(t))
		require.NoError(t, err)
		// A recorded client has a TTL of 30 s, so it may have expired with its response.
		require.LessOrEqual(t, state.Stored, s.Last.Stored)
	})
}

// requireSameResponses checks that the recorded requests get the recorded responses. It sends the
// requests twice, to show that they change nothing.
func requireSameResponses(t *testing.T, n *node, recorded []exchange, ignored ...string) {
	t.Helper()
	for range 2 {
		for _, e := range recorded {
			a, err := n.do(within(t), e.step)
			require.NoError(t, err)
			require.Equal(t, e.Code, a.Code, "%s: %s", e.Request, a.Text)
			require.True(t, containsJSON(decoded(a.Text), expected(e.Text, ignored)), "%s:\n%s\nwas\n%s", e.Request, a.Text, e.Text)
		}
	}
}

// The current client resumes a journal that an earlier release wrote. The client gets the original
// responses, including the response that was lost, and can then make new requests.
func TestCurrentClientResumesJournalFromEarlierRelease(t *testing.T) {
	forEachRelease(t, func(t *testing.T, data string, s *recordedState) {
		n, ctx := startCurrent(t, filepath.Join(data, "node")), within(t)
		options := []client.Option{client.WithEndpoints(n.clients), client.WithTTL(24 * time.Hour),
			client.WithJournal(filepath.Join(data, "journal"))}
		if token := s.Tokens[administrator]; token != "" {
			options = append(options, client.WithToken(token))
		}
		c, err := client.Open(ctx, options...)
		require.NoError(t, err)
		defer func() { require.NoError(t, c.Close(ctx)) }()
		recalled, _, err := c.Recall(ctx, labelLost)
		require.NoError(t, err)
		require.Len(t, recalled.Ops, 1)
		require.Equal(t, s.Lost, recalled.Ops[0].Number)
		first, err := c.Labeled(labelReceived).Increment(ctx, labelReceived, 1)
		require.NoError(t, err)
		require.Equal(t, s.Received, first.Value)
		second, err := c.Labeled(labelLost).Increment(ctx, labelLost, lostDelta)
		require.NoError(t, err)
		require.Equal(t, s.Lost, second.Value)
		require.True(t, second.Replayed)
		next, err := c.Increment(ctx, labelLost, 1)
		require.NoError(t, err)
		require.Equal(t, s.Lost+2, next.Value, "another client had added one")
	})
}

// volatileFields lists the fields that are not compared. They either differ on every run, or hold
// metadata about settings, which may change between versions.
var volatileFields = []string{"index", "term", "age_ms", "known_ms", "lease_ms", "ttl_ms", "first_ms", "last_ms",
	"retry_after_ms", "description", "default", "min", "max"}

// decoded parses the text as JSON. If the text is not valid JSON, decoded returns it unchanged.
func decoded(text string) any {
	var v any
	if json.Unmarshal([]byte(text), &v) != nil {
		return text
	}
	return v
}

// expected decodes a recorded response, and removes the ignored fields and any error message.
func expected(text string, ignored []string) any {
	v := decoded(text)
	fields, _ := v.(map[string]any)
	for _, name := range ignored {
		delete(fields, name)
		// An imported key has no stored response, so its duplicates get the current revision.
		if txn, ok := fields["txn"].(map[string]any); ok && fields["resolved"] == true {
			delete(txn, name)
		}
	}
	if failure, ok := fields["error"].(map[string]any); ok {
		delete(failure, "message")
	}
	if fields["action"] == "retry" { // Such an error is not stored, so its wording may change.
		delete(fields, "detail")
	}
	return v
}

// containsJSON reports whether the first JSON value contains everything in the second. New fields,
// and new elements at the end of arrays, are allowed.
func containsJSON(now, was any) bool {
	switch was := was.(type) {
	case map[string]any:
		now, ok := now.(map[string]any)
		for name, v := range was {
			ok = ok && (slices.Contains(volatileFields, name) || containsJSON(now[name], v))
		}
		return ok
	case []any:
		now, ok := now.([]any)
		ok = ok && len(now) >= len(was)
		for i := range was {
			ok = ok && containsJSON(now[i], was[i])
		}
		return ok
	}
	return now == was
}

// The comparison helpers themselves detect missing or changed items.
func TestComparisonHelpersDetectMissingItems(t *testing.T) {
	require.Equal(t, []string{"b"}, missing([]string{"a", "b"}, []string{"a", "c"}))
	was := decoded(`{"keys":[{"key":"a","version":1,"index":3}]}`)
	for text, want := range map[string]bool{
		`{"keys":[{"key":"a","version":1,"index":4,"new":1},{}],"new":2}`: true,
		`{"keys":[{"key":"a","version":2}]}`:                              false,
		`{"keys":[{"key":"a"}]}`:                                          false,
		`{"keys":[]}`:                                                     false,
		`{}`:                                                              false,
		`OK`:                                                              false,
	} {
		require.Equal(t, want, containsJSON(decoded(text), was), text)
	}
}
