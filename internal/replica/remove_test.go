package replica_test

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// One of four voters is down. Either of the two live followers can be removed, but removing both
// would lose the quorum.
func TestConcurrentRemovalsPreserveQuorum(t *testing.T) {
	Replay(t, 4, nil, func(t *testing.T, c *Cluster) {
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
