package inbox

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestStopQuotaIsFreedByUnstop(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	b, lim := New(), testLimits()
	call := func(kind Kind, i int) *Problem {
		d, _ := apply(b, Moment{}, lim, &Call{Kind: kind, Key: Key{sampleConsumer, strconv.Itoa(i)}}, effect{})
		return d.Problem
	}
	for i := range MaxStops {
		require.Nil(t, call(Stop, i))
	}
	require.Equal(t, &Problem{Full, MaxStops, DetailStops}, call(Stop, MaxStops))
	require.Nil(t, call(Stop, 0), "repeating a stop needs no quota")
	require.Nil(t, call(Unstop, 0))
	require.Nil(t, call(Stop, MaxStops))
}
