//go:build linux

package fault_test

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
	"github.com/kvonce/kvonce/jepsen/workload"
)

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m, cluster.CloseAll)) }

// testTimeout limits every wait in these tests.
const testTimeout = time.Minute

// start starts a single node that is built with fault injection.
func start(t *testing.T) *fault.Env {
	t.Helper()
	return startNodes(t, 1)
}

func startNodes(t *testing.T, nodes int, flags ...string) *fault.Env {
	t.Helper()
	slow.Test(t)
	binary := clustertest.Build(t, "-tags", "faults")
	clustertest.Exclusive(t)
	c, err := cluster.New(cluster.Config{
		Nodes: nodes, Dir: t.TempDir(), Binary: binary, Backend: cluster.Loopback, Flags: flags,
	})
	require.NoError(t, err)
	require.NoError(t, c.Start(t.Context()))
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	_, err = c.WaitReady(ctx)
	require.NoError(t, err)
	return &fault.Env{Cluster: c, Recorder: workload.NewRecorder()}
}

// Confirm succeeds while a fault is active, and fails before it is injected and after it is healed.
func TestFaultIsConfirmedOnlyWhileActive(t *testing.T) {
	e := start(t)
	nodes := e.Cluster.Nodes()
	for _, f := range []fault.Fault{
		fault.Clock(fault.Everyone, time.Hour), fault.Clock(fault.Everyone, -time.Hour), fault.Drift(fault.Everyone, 100*time.Millisecond),
		fault.SlowClients(300*time.Millisecond, 0), fault.SlowReaders(2000),
	} {
		t.Run(f.Name, func(t *testing.T) {
			confirm := func(ctx context.Context) error { return f.Confirm(ctx, e, nodes) }
			// Poll, because a busy machine can briefly show the symptoms of a fault.
			idle := func() bool { return confirm(t.Context()) != nil }
			require.Eventually(t, idle, testTimeout, 10*time.Millisecond)
			require.NoError(t, f.Inject(t.Context(), e, nodes))
			require.NoError(t, fault.Until(t.Context(), testTimeout, confirm))
			require.NoError(t, f.Heal(t.Context(), e, nodes))
			require.Eventually(t, idle, testTimeout, 10*time.Millisecond)
		})
	}
}

func TestShiftMatchesMeasuredClockOffset(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		shift       fault.Shift
		least, most time.Duration
		want        bool
	}{
		{fault.Shift{}, -ms, ms, true},
		{fault.Shift{}, ms, 2 * ms, false},
		{fault.Shift{Offset: time.Hour}, time.Hour - ms, time.Hour + ms, true},
		{fault.Shift{Offset: time.Hour}, -ms, ms, false},
		{fault.Shift{Offset: time.Hour}, -time.Hour - ms, -time.Hour + ms, false},
		{fault.Shift{Gain: 10 * ms}, -ms, ms, false},
		{fault.Shift{Gain: 10 * ms}, 8 * ms, 12 * ms, true},
		{fault.Shift{Gain: -10 * ms}, -12 * ms, -8 * ms, true},
		{fault.Shift{Gain: -10 * ms}, 8 * ms, 12 * ms, false},
		{fault.Shift{Gain: 10 * ms}, time.Hour - ms, time.Hour + ms, false},
	} {
		require.Equal(t, c.want, c.shift.Explains(c.least, c.most, time.Second), "%+v", c)
	}
}
