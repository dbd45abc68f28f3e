//go:build linux

package fault_test

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/fault"
)

// A replayed fault makes the same random choices, even if other faults are skipped or draw more
// random numbers.
func TestScheduleReplayIsDeterministic(t *testing.T) {
	e := start(t)
	var steps []fault.Step
	e.Schedule = func(s fault.Step) error { steps = append(steps, s); return nil }
	run := func(seed uint64, again []fault.Step, extraDraws int) (drawn map[string]uint64) {
		own := *e
		own.Random, own.Again = rand.New(rand.NewPCG(seed, 0)), again
		drawn = map[string]uint64{}
		for _, name := range []string{"a", "b", "c"} {
			require.NoError(t, randomDrawFault(name, extraDraws, drawn).For(t.Context(), &own, 0))
		}
		require.Equal(t, again == nil, own.ShouldContinue(time.Now().Add(time.Minute)))
		return drawn
	}
	first := run(1, nil, 1)
	require.Len(t, first, 3)
	require.Equal(t, first, run(1, nil, 5), "the same seed")
	require.NotEqual(t, first, run(2, nil, 1))
	require.Equal(t, []string{"n1"}, steps[1].Nodes)
	delete(first, "b")
	require.Equal(t, first, run(2, []fault.Step{steps[0], steps[2]}, 2))
	require.Empty(t, run(1, []fault.Step{}, 1))
	own := *e
	own.Random, own.Again = rand.New(rand.NewPCG(1, 0)), steps[:3]
	require.ErrorContains(t, randomDrawFault("b", 1, first).For(t.Context(), &own, 0), `step 1 of the schedule is "a"`)
}

// randomDrawFault returns a fault that stores one random number in the drawn map, and then draws
// extraDraws more numbers.
func randomDrawFault(name string, extraDraws int, drawn map[string]uint64) fault.Fault {
	nothing := func(context.Context, *fault.Env, []*cluster.Node) error { return nil }
	return fault.Fault{Name: name, Choose: fault.Everyone, Confirm: nothing, Heal: nothing,
		Inject: func(_ context.Context, e *fault.Env, _ []*cluster.Node) error {
			drawn[name] = e.Random.Uint64()
			for range extraDraws {
				e.Random.Uint64()
			}
			return nil
		}}
}
