package drill

import (
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/clientpool"
)

// A drill stops when the cluster is unresponsive, and reports the outcomes so far.
func TestDrillFailsAfterIdleTimeout(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { require.NoError(t, silent.Close()) }()
	c, err := client.Open(t.Context(), client.WithEndpoints(silent.Addr().String()))
	require.NoError(t, err)
	d := &drill{
		options:  Options{Key: "n", Workers: 3, Duration: time.Hour, IdleTimeout: 300 * time.Millisecond},
		progress: func(func() Counts) func() { return func() {} },
		clients:  clientpool.Pool{c},
	}
	err = d.countWithTimeout(t.Context())
	require.ErrorIs(t, err, client.ErrUnavailable)
	require.ErrorContains(t, err, "no increment was acknowledged for 300ms")
	require.Equal(t, client.NotApplied, client.OutcomeOf(err))
	d.close(err)
}

func TestDrillDetectsDuplicateLostAndUnknownWrites(t *testing.T) {
	for _, c := range []struct {
		r     Result
		exact bool
	}{
		{Result{Initial: 5, Acknowledged: 10, Final: 15}, true},
		{Result{Acknowledged: 10, Final: 11}, false}, // a duplicate
		{Result{Acknowledged: 10, Final: 9}, false},  // a lost write
		{Result{Acknowledged: 10, Final: 10, Unknown: 1}, false},
	} {
		c.r.evaluate()
		require.Equal(t, c.exact, c.r.Exact, "%+v", c.r)
	}
}
