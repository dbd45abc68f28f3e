package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestStatusShowsTheContinuousBackup(t *testing.T) {
	node := func(id string, b *kvoncev1.ContinuousBackup) nodeStatus {
		return nodeStatus{id: id, response: &kvoncev1.StatusResponse{Role: "leader", Ready: true, ContinuousBackup: b}}
	}
	current := &kvoncev1.ContinuousBackup{Location: "s3://b/p", State: "current", LagMs: 420, BaseUnixMs: 1000, Encrypted: true}
	all := []nodeStatus{node("n1", current), node("n2", &kvoncev1.ContinuousBackup{Location: "/b", State: "starting", Error: "denied"}),
		node("n3", current), node("n4", nil)}
	require.NoError(t, checkHealth(all))
	for format, expected := range map[string]string{
		"plain": "\n\nContinuous backup on n1, n3: current, 400ms behind, base from 1970-01-01T00:00:01Z, encrypted, in s3://b/p.\n" +
			"Continuous backup on n2: starting, 0s behind, in /b; the last attempt failed: denied.\n",
		"json": `"lag_ms":420,"location":"s3://b/p"`,
	} {
		var out strings.Builder
		require.NoError(t, (&app{output: format, stdout: &cli.Output{Writer: &out}}).showStatus(all))
		require.Contains(t, out.String(), expected)
	}
}

func TestBackupThatIsFarBehindIsNotCalledCurrent(t *testing.T) {
	for state, want := range map[string]string{"current": "lagging", "broken": "broken"} {
		b := &kvoncev1.ContinuousBackup{Location: "/b", State: state, LagMs: 74_600}
		require.Equal(t, want+", 1m14.6s behind, in /b", backupSummaryOf(&kvoncev1.StatusResponse{ContinuousBackup: b}))
	}
}
