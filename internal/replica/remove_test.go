package replica_test

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// One of four voters is down. Either of the two live followers can be removed, but removing both
// would lose the quorum.
func TestConcurrentRemovalsPreserveQuorum(t *testing.T) {
	t.Parallel()
	Run(t, 4, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		others := c.Others(l)
		c.Crash(others[0])
		var removals sync.WaitGroup
		for _, m := range others[1:] {
			removals.Go(func() { _ = l.RemoveMember(timeoutCtx(t), m.ID) })
		}
		removals.Wait()
		<-time.After(time.Minute) // a leader without a quorum would step down by now
		l = c.Leader()
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "v")).Code)
		require.Len(t, l.Members().Servers, 3)
	})
}

// A request to remove a non-voter has to wait until that node's promotion completes. By then the
// node is a voter, and the quorum depends on it because another voter is unreachable.
func TestRemovalChecksQuorumAfterConcurrentPromotion(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		promoted, unreachable := c.Others(l)[0], c.Others(l)[1]
		require.NoError(t, l.Demote(promoted.ID))
		c.Applied(promoted, l)
		promotion, removal := make(chan error, 1), make(chan error, 1)
		require.NoError(t, l.WithMembershipLock(t.Context(), func() error {
			go func() { promotion <- l.PromoteMember(timeoutCtx(t), promoted.ID) }()
			// By now PromoteMember has found that the node is caught up, and is waiting for the
			// membership lock.
			<-time.After(time.Second)
			go func() { removal <- l.RemoveMember(timeoutCtx(t), promoted.ID) }()
			synctest.Wait()
			c.Isolate(unreachable)
			return nil
		}))
		// Raft sends the new configuration just before it starts to count the new voter. If that
		// voter responds in between, the promotion commits only with the next entry.
		synctest.Wait()
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("next", "entry")).Code)
		require.NoError(t, <-promotion)
		require.ErrorContains(t, <-removal, "would lose quorum")
		require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put("k", "v")).Code)
	})
}
