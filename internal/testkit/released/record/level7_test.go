package main

import (
	"encoding/json"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// recordedCarts holds the keys that levelSeven leaves behind, with the TTLs that it gave them.
var recordedCarts = map[string]time.Duration{
	"carts/kept":     2000 * time.Hour,
	"carts/extended": 3000 * time.Hour,
	"carts/limited":  4000 * time.Hour,
	"carts/ordered":  5000 * time.Hour,
}

// The comparison of the recorded responses ignores TTLs, so it would not notice a lost refresh.
func TestKeptAndRefreshedTTLsOfEarlierReleasesSurvive(t *testing.T) {
	forEachVersion(t, released.Supporting(7), func(t *testing.T, data string, s *recordedState) {
		t.Run("data directory", func(t *testing.T) {
			requireRecordedTTLs(t, startCurrent(t, filepath.Join(data, "node")), s)
		})
		t.Run("backup", func(t *testing.T) {
			slow.Test(t)
			requireRecordedTTLs(t, startCurrent(t, restore(t, filepath.Join(data, backupFile))), s)
		})
	})
}

func requireRecordedTTLs(t *testing.T, n *node, s *recordedState) {
	n.tokens = s.Tokens
	text, err := n.must(within(t), step{Request: "kvclient list carts/"})
	require.NoError(t, err)
	var listing struct {
		Keys []struct {
			Key   string `json:"key"`
			TTLMs int64  `json:"ttl_ms"`
		} `json:"keys"`
	}
	require.NoError(t, json.Unmarshal([]byte(text), &listing))
	remaining := map[string]time.Duration{}
	for _, kv := range listing.Keys {
		// Only seconds of cluster time have passed since the TTL was set.
		remaining[kv.Key] = (time.Duration(kv.TTLMs) * time.Millisecond).Round(time.Hour)
	}
	require.Equal(t, recordedCarts, remaining)
}
