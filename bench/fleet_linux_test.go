package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

func TestSmallFleetWritesAndBalancesItsLedger(t *testing.T) {
	r, err := parseFleet(strings.Fields("-cases start -systems current -clients 5 -cpu 1 -patience 2m"))
	require.NoError(t, err)
	require.NoError(t, r.prepare(t.Context(), t.TempDir(), freeport.Block(t)))
	measured, err := r.trial(t.Context(), r.cases[0], "current", 0)
	require.NoError(t, err)
	require.Contains(t, measured, fleetFigure{"Clients that have written", 5})
}
