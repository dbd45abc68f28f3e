//go:build linux

package main

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/scenario"
)

func TestReadmeShowsTheSummaryOfKillLeader(t *testing.T) {
	shown := doctest.Blocks(t, "README.md", "kill-leader-output")[0].Text
	var a check.Activity
	_, err := fmt.Sscanf(shown, " %d leader kills, %d acknowledged writes, %d", &a.LeaderExits, &a.Acknowledged, &a.Replayed)
	require.NoError(t, err)
	require.Equal(t, shown, summaryOfPass(a))

	s := scenario.Named("kill-leader")
	require.True(t, s.Summary)
	require.Equal(t, s.Expect.Kills, a.LeaderExits)
	require.Positive(t, s.Expect.Replayed, "the scenario must not pass without a replay")
}
