package main

import (
	"encoding/json"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// withLevel3 lists the releases that have an archive, locks and ephemeral keys.
var withLevel3 = released.Supporting(3)

// This test checks that the recorded data uses these features, because the other tests would also
// pass if it did not.
func TestRecordedSnapshotHasArchivedRecordsLocksAndDeadLetters(t *testing.T) {
	forEachVersion(t, withLevel3, func(t *testing.T, data string, s *recordedState) {
		state, store := openSnapshot(t, data, s)
		messages, payments := state.Inbox(), inbox.ConsumerKey{Name: "payments"}

		results := map[string]string{}
		completed := inbox.Queue{ConsumerKey: payments, State: inbox.Completed}
		require.NoError(t, messages.Extent().Verify(store, completed, func(r *inbox.Record) bool {
			results[r.Message] = string(r.Result)
			return true
		}))
		require.Equal(t, "paid", results["done"], "archived results: %q", results)

		payloads := map[string]string{}
		messages.Letters(payments, "", "", func(l *inbox.DeadLetter) bool {
			payloads[l.Message] = string(l.Payload)
			return true
		})
		require.Equal(t, "EUR 5", payloads["refused"])

		keys, _ := state.ReadRange([]byte(ephemeralPrefix), []byte(ephemeralPrefix+"\xff"), 0, false)
		var values []string
		for _, kv := range keys {
			values = append(values, string(kv.Value))
		}
		require.Equal(t, []string{lockHolder, lockWaiter, "alive"}, values)
	})
}

func TestLockAcquiredInEarlierReleaseIsStillHeld(t *testing.T) {
	forEachVersion(t, withLevel3, func(t *testing.T, data string, s *recordedState) {
		n, ctx := startCurrent(t, filepath.Join(data, "node")), within(t)
		n.tokens = s.Tokens
		c := openClient(t, n)
		_, err := c.TryLock(ctx, lockName)
		require.ErrorIs(t, err, client.ErrLockHeld)

		for _, want := range []string{lockHolder, lockWaiter} {
			holder, err := c.Election(lockName).Leader(ctx)
			require.NoError(t, err)
			require.Equal(t, want, string(holder.Value))
			_, err = c.Fenced(holder.Key).Put(ctx, "guarded", holder.Value)
			require.NoError(t, err)
			_, err = c.Delete(ctx, holder.Key)
			require.NoError(t, err)
			_, err = c.Fenced(holder.Key).Put(ctx, "guarded", holder.Value)
			require.ErrorIs(t, err, client.ErrLockLost)
		}
	})
}

func openClient(t *testing.T, n *node) *client.Client {
	ctx := within(t)
	c, err := client.Open(ctx, client.WithEndpoints(n.clients), client.WithToken(n.tokens[administrator]))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close(ctx)) })
	return c
}

// requireLevel3Restored checks that a restore has rebuilt the archive, deleted the ephemeral keys
// and suspended locks.
func requireLevel3Restored(t *testing.T, n *node) {
	const exitNotFound = 3
	ctx := within(t)
	_, err := openClient(t, n).TryLock(ctx, lockName)
	require.ErrorIs(t, err, client.ErrLocksSuspended)
	for _, s := range ephemeralReads {
		r, err := n.do(ctx, s)
		require.NoError(t, err)
		require.Equal(t, exitNotFound, r.Code, "%s: %s", s.Request, r.Text)
	}
	require.NoError(t, n.await(ctx, "GET /metrics", hasArchived))
}

// withoutEphemeralKeys returns the responses that are expected after a restore: the recorded
// responses with the ephemeral keys removed.
func withoutEphemeralKeys(t *testing.T, recorded []exchange) (kept []exchange) {
	isEphemeral := func(entry any) bool {
		key, _ := entry.(map[string]any)["key"].(string)
		return strings.HasPrefix(key, ephemeralPrefix)
	}
	for _, e := range recorded {
		if strings.HasPrefix(e.Request, "kvclient list") {
			listing := decoded(e.Text).(map[string]any)
			listing["keys"] = slices.DeleteFunc(listing["keys"].([]any), isEphemeral)
			text, err := json.Marshal(listing)
			require.NoError(t, err)
			e.Text = string(text)
		}
		if !slices.Contains(ephemeralReads, e.step) {
			kept = append(kept, e)
		}
	}
	return kept
}
