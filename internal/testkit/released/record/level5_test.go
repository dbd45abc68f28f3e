package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// withLevel5 lists the releases whose recordings have batches, generations, backup parts and the
// outbox's tables.
var withLevel5 = released.Supporting(5)

// This test checks that the recorded data uses these features, because the other tests would also
// pass if it did not.
func TestRecordedDataHasGenerationsAndBackupParts(t *testing.T) {
	forEachVersion(t, withLevel5, func(t *testing.T, data string, s *recordedState) {
		require.GreaterOrEqual(t, sealedGenerations(filepath.Join(data, "node")), 2)
		require.GreaterOrEqual(t, countFiles(data, plainBackup+"/*/parts/*.part"), 2)
		require.GreaterOrEqual(t, countFiles(data, encryptedBackup+"/*/parts/*.part.age"), 2)

		state, store := openSnapshot(t, data, s)
		completed := inbox.Queue{ConsumerKey: inbox.ConsumerKey{Name: batchConsumer}, State: inbox.Completed}
		archived := 0
		require.NoError(t, state.Inbox().Extent().Verify(store, completed, func(r *inbox.Record) bool {
			require.Equal(t, "result "+r.Message, string(r.Result))
			archived++
			return true
		}))
		require.Equal(t, 100, archived)

		redelivered := 0
		for _, e := range s.Responses {
			if strings.HasSuffix(e.Request, "/"+batchConsumer) {
				redelivered += strings.Count(e.Text, `"status":"duplicate"`)
			}
		}
		require.Equal(t, archived, redelivered, "the other tests look up every message, through the stored filters")
	})
}
