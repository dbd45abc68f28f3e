package sim

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// A voter is down while another is replaced, and returns only after the leader is lost. It and the
// new voter are a quorum. Only the new voter can win, because it has the longer log.
func TestVoterThatMissedAReplacementElectsTheNewVoter(t *testing.T) {
	slow.Test(t)
	for name, sawAddition := range map[string]bool{"missed the addition": false, "missed the promotion": true} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				ctx := w.t.Context()
				leader, absent, old := w.leader(), w.followers()[0], w.followers()[1]
				c := w.client()
				added := w.newMember()
				w.start(added)
				if !sawAddition {
					w.crash(absent)
				}
				require.NoError(w.t, c.AddMember(ctx, added.id, added.config.ListenRaft))
				w.await("the new node to be ready", added.ready)
				if sawAddition {
					w.await("all nodes to know the new node", func() bool { return len(absent.status().GetMembers()) == 4 })
					w.crash(absent)
				}
				require.NoError(w.t, c.PromoteMember(ctx, added.id))
				old.removed.Store(true)
				require.NoError(w.t, c.RemoveMember(ctx, old.id))
				w.crash(old)
				_, err := c.Put(ctx, "key", []byte("value"))
				require.NoError(w.t, err)
				require.NoError(w.t, c.Close(ctx))

				w.crash(leader)
				w.start(absent)
				w.await("the returning voter to be ready", absent.ready)

				c = w.client(w.through(absent.address, added.address)...)
				stored, err := c.Get(ctx, "key")
				require.NoError(w.t, err)
				require.Equal(w.t, "value", string(stored.Value))
				putLatency(w, c)
				require.NoError(w.t, c.Close(ctx))
			})
		})
	}
}
