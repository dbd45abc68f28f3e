package integration

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// BenchmarkNewestRelease divides the rates of Run, RunBatch and the relay on PostgreSQL by those of the
// newest release. Only run-pool-16 limits its pool. The control compares one program with itself. Use
// -benchtime 1x.
func BenchmarkNewestRelease(b *testing.B) {
	server := startDurable(b, sqlinbox.Postgres)
	w := newWorkload(b, sqlinbox.Postgres, func() (*sqlserver.Server, error) { return server, nil })
	source := b.TempDir()
	require.NoError(b, released.Source(b.Context(), released.Latest, source))
	var inboxes []string
	var relays []timedRelay
	for _, module := range []string{".", filepath.Join(source, "tests/sql")} {
		inboxes = append(inboxes, buildIn(b, module, "timedinbox"))
		relays = append(relays, newTimedRelay(b, sqlinbox.Postgres, server, buildIn(b, module, "timedrelay")))
	}
	for name, rate := range map[string]func(version int) float64{
		"run": func(i int) float64 { return w.rateOf(timedLoad{inboxes[i], "run", 16, *perRound / 4, 0}) },
		"run-pool-16": func(i int) float64 {
			return w.rateOf(timedLoad{inboxes[i], "run", 16, *perRound / 4, 0}, "-pool", "16")
		},
		"control": func(int) float64 { return w.rateOf(timedLoad{inboxes[0], "run", 16, *perRound / 4, 0}) },
		"batch":   func(i int) float64 { return w.rateOf(timedLoad{inboxes[i], "batch", 128, *perRound / 2, 0}) },
		"relay":   func(i int) float64 { return relays[i].drain(healthyEvents(*perRound)) },
	} {
		compareRates(b, name, rate)
	}
}
