//go:build linux

package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/report"
)

// The "jepsen check" command applies the same requirements as the original run, so a saved history
// cannot pass if the original run did not pass.
func TestCheckCommandAppliesRequirementsOfOriginalRun(t *testing.T) {
	ops := []history.Operation{
		{ID: 1, Kind: history.Append, Key: "k", Argument: "a", Outcome: history.Applied, Number: 1, Index: 1, Start: 1, End: 2},
		{ID: 2, Kind: history.List, Key: "k", Answer: "a", Outcome: history.Applied, Index: 1, Start: 3, End: 5},
	}
	events := []history.Event{{Type: history.Digest, Node: "n1", Index: 1, Digest: "x"}, {Type: history.Digest, Node: "n2", Index: 1, Digest: "x"}}
	windows := []check.Window{{Name: "all", Recovery: time.Second}}
	for name, c := range map[string]struct {
		basis check.Basis
		code  int
	}{
		"valid":              {check.Basis{Windows: windows}, 0},
		"vacuous":            {check.Basis{Windows: windows, Expect: check.Expect{FaultWindows: true}}, exitUnknown},
		"panic":              {check.Basis{Windows: windows, ProcessFailures: []string{"panic: oh"}}, exitFail},
		"liveness violation": {check.Basis{Windows: []check.Window{{Name: "all", Recovery: 1}}}, exitFail},
		"empty basis":        {check.Basis{}, exitUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, report.Write(dir, &report.Run{Operations: ops, Events: events, Basis: c.basis}))
			require.Equal(t, c.code, run(t.Context(), []string{"check", dir}))
		})
	}
}

// A soak run that is too short for a single round does not pass.
func TestSoakWithoutRoundsIsUndecided(t *testing.T) {
	require.Equal(t, history.Undecided, (&runner{}).worst())
}
