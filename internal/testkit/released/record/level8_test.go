package main

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// The change precedes the recorded snapshot, so only the saved history has it.
func TestWatchHistoryOfEarlierReleasesIsResumed(t *testing.T) {
	forEachVersion(t, released.Supporting(8), func(t *testing.T, data string, s *recordedState) {
		dir := filepath.Join(data, "node")
		require.FileExists(t, datadir.WatchHistoryPath(dir))
		n := startCurrent(t, dir)
		n.tokens = s.Tokens
		event, err := n.must(within(t), step{Request: "kvclient watch greeting --after 0 --count 1"})
		require.NoError(t, err)
		require.Contains(t, event, "olá")
	})
}
