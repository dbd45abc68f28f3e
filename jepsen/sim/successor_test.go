package sim

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestLeadershipAvoidsAFullDisk(t *testing.T) {
	testLeadershipAvoids(t, func(m *member) { m.full.Store(true) })
}

func TestLeadershipAvoidsAVoterThatIsBehind(t *testing.T) {
	testLeadershipAvoids(t, func(m *member) { m.slow(time.Minute) })
}

// testLeadershipAvoids transfers leadership several times, and then stops the leader.
func testLeadershipAvoids(t *testing.T, impair func(*member)) {
	slow.Test(t)
	simulate(t, func(w *world) {
		unfit := w.followers()[0]
		c := w.client(w.through(addresses(w.others(unfit)...)...)...)
		impair(unfit)
		settle := func() {
			putLatency(w, c)
			time.Sleep(2500 * time.Millisecond) // for the leader's survey
		}
		for range 6 {
			settle()
			next, err := c.TransferLeader(w.t.Context(), "")
			require.NoError(w.t, err)
			require.NotEqual(w.t, unfit.id, next.GetNodeId())
		}
		settle()
		term := w.leader().status().GetTerm()
		w.terminate(w.leader())
		require.NotEqual(w.t, unfit.id, w.leader().id)
		require.Equal(w.t, term+1, w.leader().status().GetTerm(), "the unfit voter must not have led meanwhile")
	})
}
