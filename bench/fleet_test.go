package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFleetErrorsNameTheArgument(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	for args, want := range map[string]string{
		"-cases start -rounds 0": "-rounds is 0", "-cases crash": `unknown case "crash"`, "-processes -1": "-processes",
		"-systems consul": `unknown system "consul"`, "-rate -1": "-rate", "-cases kill": "install HAProxy",
	} {
		_, err := parseFleet(strings.Fields(args))
		require.ErrorContains(t, err, want)
	}
}

func TestFleetTableCountsATimeoutAsTheSlowestRound(t *testing.T) {
	table := &fleetTable{systems: []string{"current", "release", "etcd"}}
	for system, rounds := range map[string][]float64{"current": {1, never, 3}, "release": {never}, "etcd": {2}} {
		for _, seconds := range rounds {
			table.add(system, []fleetFigure{{"Recovery (s)", seconds}})
		}
	}
	require.Contains(t, table.String(),
		"| Recovery (s) | 3 (1 to timed out) | timed out | 2 |\n| Recovery / etcd's | 1.50 | timed out | 1 |\n")
}
