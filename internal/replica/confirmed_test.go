package replica_test

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Raft rejects all writes while it sends missing entries to the transfer target, so a lagging node
// must not be the target.
func TestTransferToLaggingNodeIsRejected(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		m := c.Others(l)[0]
		c.Isolate(m)
		require.Equal(t, kvoncev1.Code_OK, c.Settled(transport.Caller{}, Put("k", "v")).Code)
		require.ErrorIs(t, l.TransferTo(timeoutCtx(t), m.ID), replica.ErrBehind)
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "w")).Code, "the leader still accepts writes")
		c.Heal(m)
		c.Applied(m, l)
		require.Eventually(t, func() bool {
			return l.TransferTo(timeoutCtx(t), m.ID) == nil
		}, time.Minute, time.Second)
	})
}

func TestConfirmedIndexNeverDecreases(t *testing.T) {
	var c, other replica.Confirmations
	require.Zero(t, c.Of("n1"))
	c.Note("n1", 5)
	c.Note("n1", 3)
	other.Note("n1", 4)
	other.Note("n2", 7)
	other.Note("n3", 9)
	c.Heard(other.List([]raft.Server{{ID: "n1"}, {ID: "n2"}, {ID: "n4"}}))
	require.Equal(t, []uint64{5, 7, 0, 0}, []uint64{c.Of("n1"), c.Of("n2"), c.Of("n3"), c.Of("n4")}, "n3 was removed")
}
