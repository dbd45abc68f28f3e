package relays

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// At the slow pace, a few dozen events that always fail would hide a recovery for minutes. At the
// fast pace, three topics that hang would take all the slots for retries.
func TestProbesAreSlowOnlyWhileOneHangs(t *testing.T) {
	onEach(t, func(f *fixture) {
		var hanging atomic.Int64
		f.add(independent("down", "event ", 40)...)
		f.exec("UPDATE kvonce_outbox_events SET failures = 9, retry_at = 1")
		f.start(func(ctx context.Context, a attempt) error {
			if a.Number > 1000 {
				hanging.Add(1)
				<-ctx.Done()
			}
			return byTopic(ctx, a)
		})
		f.awaitRows(40, "failures > 9")
		time.Sleep(probeAfter)
		f.awaitRound() // The retries that were chosen earlier have started.

		start, before := time.Now(), len(f.attemptsOf("down"))
		slowProbes := func() int { return int(time.Since(start)/slowProbeInterval) + 1 }
		f.skipBackoff()
		f.await("more probes than the slow pace allows", func() bool {
			// One more is allowed for a retry that was chosen just before the start.
			probes := len(f.attemptsOf("down")) - before - 1
			require.LessOrEqual(f.t, probes, int(time.Since(start)/probeInterval)+1)
			return probes > slowProbes()
		})

		start = time.Now()
		f.exec("UPDATE kvonce_outbox_events SET failures = 1000")
		f.await("three hanging probes", func() bool { return hanging.Load() >= 3 })
		require.LessOrEqual(f.t, int(hanging.Load()), slowProbes()+1) // A stalled round can choose two.
	}, waits)
}
