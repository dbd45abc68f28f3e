package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestStatusShowsWarningsAndAlarms(t *testing.T) {
	full := []*kvoncev1.Warning{{Name: "inbox_records", Message: "the inbox is full"}}
	all := []nodeStatus{
		{id: "n1", response: &kvoncev1.StatusResponse{Role: "leader", Ready: true, Warnings: full, DigestAlarm: true}},
		{id: "n2", response: &kvoncev1.StatusResponse{Role: "follower", Ready: true, Warnings: full, ClockAlarm: true}},
	}
	require.NoError(t, checkHealth(all), "a warning must not stall a script that waits for the cluster")
	all[1].response.ConflictingCluster = "n3 leads another"
	require.ErrorContains(t, checkHealth(all), "split-cluster alarm on n2")

	for format, expected := range map[string][]string{
		"plain": {"n1, n2: the inbox is full [inbox_records].", "n1: digest alarm", "n2: clock alarm", "n2: split-cluster alarm: n3 leads"},
		"json":  {`"name":"inbox_records"`, `"digest_alarm":true`, `"clock_alarm":true`, `"conflicting_cluster":"n3 leads`},
	} {
		var out strings.Builder
		require.NoError(t, (&app{output: format, stdout: &cli.Output{Writer: &out}}).showStatus(all))
		for _, text := range expected {
			require.Contains(t, out.String(), text)
		}
	}
}

func TestStatusShowsAQuotaWarningOnceAlthoughTheFiguresDiffer(t *testing.T) {
	node := func(id, figure string) nodeStatus {
		return nodeStatus{id: id, response: &kvoncev1.StatusResponse{Warnings: []*kvoncev1.Warning{
			{Name: "inbox_bytes_projected", Message: "about " + figure}, {Name: "disk_space", Message: figure + " free"}}}}
	}
	var out strings.Builder
	(&app{stdout: &cli.Output{Writer: &out}}).showWarnings([]nodeStatus{node("n1", "1 GiB"), node("n2", "2 GiB")})
	require.Equal(t, "\nWarning from n1, n2: about 1 GiB [inbox_bytes_projected].\n"+
		"\nWarning from n1: 1 GiB free [disk_space].\n\nWarning from n2: 2 GiB free [disk_space].\n", out.String())
}

func TestStatusDoesNotAskToUpgradeANodeThatHoldsTheLevel(t *testing.T) {
	level, ids := laggingMembers([]*kvoncev1.Member{
		{Id: "held", Version: "1.0.0", FeatureLevel: 7}, {Id: "new", Version: "1.0.0", FeatureLevel: 8},
		{Id: "old", Version: "0.10.0", FeatureLevel: 7}})
	require.EqualValues(t, 8, level)
	require.Equal(t, []string{"old"}, ids)
}

func TestMemberThatHasNeverStartedNeedsNoUpgrade(t *testing.T) {
	_, ids := laggingMembers([]*kvoncev1.Member{{Id: "started", Version: "0.10.0", FeatureLevel: 7}, {Id: "absent"}})
	require.Empty(t, ids)
}
