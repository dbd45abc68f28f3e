package fleet

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSmallFleetWritesAndBalancesItsLedger(t *testing.T) {
	t.Chdir("..") // Programs are built from the bench directory.
	b, err := parse(strings.Fields("-cases start -systems kvonce -clients 5 -cpu 1 -patience 2m"))
	require.NoError(t, err)
	b.Parent = t.TempDir()
	var measured []figure
	require.NoError(t, b.Use(t.Context(), func(ctx context.Context) (err error) {
		if err := b.prepare(ctx); err != nil {
			return err
		}
		measured, err = b.trial(ctx, b.cases[0], "kvonce", 0)
		return err
	}))
	require.Contains(t, measured, figure{"Clients that have written", 5})
}
