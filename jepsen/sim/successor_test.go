package sim

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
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

func TestOperatorsTransferWaitsForItsTargetToApply(t *testing.T) {
	slow.Test(t)
	simulate(t, func(w *world) {
		target := w.followers()[0]
		c := w.client(w.through(addresses(w.others(target)...)...)...)
		putLatency(w, c)
		target.slow(time.Second)
		for range 8 {
			putLatency(w, c)
		}
		before := w.leader().status()

		hurried, cancel := context.WithTimeout(w.t.Context(), 2*time.Second)
		defer cancel()
		_, err := c.TransferLeader(hurried, target.id)
		require.ErrorIs(w.t, err, client.ErrRefused)
		require.ErrorContains(w.t, err, "it has applied only entry")
		require.NotEqual(w.t, client.Unknown, client.OutcomeOf(err))
		require.Equal(w.t, before.GetTerm(), w.leader().status().GetTerm())

		next, err := c.TransferLeader(w.t.Context(), target.id)
		require.NoError(w.t, err)
		require.Equal(w.t, target.id, next.GetNodeId())
		require.GreaterOrEqual(w.t, target.status().GetAppliedIndex(), before.GetAppliedIndex())
		require.Equal(w.t, before.GetTerm()+1, target.status().GetTerm())
		target.slow(0)

		stopped := w.others(target)[0]
		w.terminate(stopped)
		_, err = c.TransferLeader(w.t.Context(), stopped.id)
		require.ErrorIs(w.t, err, client.ErrRefused)
		require.ErrorContains(w.t, err, "it is not responding")
	})
}
