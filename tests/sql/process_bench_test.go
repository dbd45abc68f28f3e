package integration

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// BenchmarkProcess compares the time of Process with that of Once in a transaction of its own. The two
// take turns, and the result is the median over the rounds. Use -benchtime 1x.
func BenchmarkProcess(b *testing.B) { onDurableServers(b, compareProcessWithOnce) }

func compareProcessWithOnce(b *testing.B, dialect sqlinbox.Dialect, server func() (*sqlserver.Server, error)) {
	w := newWorkload(b, dialect, server)
	inbox, err := sqlinbox.Open(b.Context(), w.db, dialect, consumer)
	require.NoError(b, err)
	process := w.inLoops(func(ctx context.Context, m client.Message) error {
		_, err := inbox.Process(ctx, m, w.handle)
		return err
	})
	once := w.inLoops(func(ctx context.Context, m client.Message) error { return w.transactOnce(ctx, inbox, m) })

	var ratios []float64
	for round := range *rounds {
		var processRate, onceRate float64
		if round%2 == 0 {
			processRate, onceRate = w.measure(process), w.measure(once)
		} else {
			onceRate, processRate = w.measure(once), w.measure(process)
		}
		ratios = append(ratios, onceRate/processRate)
	}
	slices.Sort(ratios)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(ratios[len(ratios)/2], "process/once")
	b.Logf("the time of Process / that of Once: %.2f", ratios)
}

func (w *workload) transactOnce(ctx context.Context, inbox *sqlinbox.Inbox, m client.Message) error {
	tx, err := w.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if _, err := inbox.Once(ctx, tx, m, w.handle); err != nil {
		return err
	}
	return tx.Commit()
}
