package replica_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/service"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// ready reports whether all of a node's readiness checks pass.
func ready(m *Node) bool {
	return !slices.ContainsFunc(m.Service.Checks(), func(c service.Check) bool { return !c.OK })
}

// Nodes must stay ready while clients write. Otherwise a load balancer that polls /readyz would
// remove nodes exactly when they are under load.
func TestNodesStayReadyWhileClientsWrite(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		var writers sync.WaitGroup
		for w := range 4 {
			writers.Go(func() {
				for i := range 500 {
					if out := l.Do(transport.Caller{}, Put(fmt.Sprint(w), fmt.Sprint(i))); out.Code != kvoncev1.Code_OK {
						t.Errorf("write: %v", out)
						return
					}
				}
			})
		}
		for range 500 {
			for _, m := range c.Nodes {
				require.True(t, ready(m), m.ID)
			}
		}
		writers.Wait()
	})
}

func TestNodeIsNotReadyWhileCommittedEntriesAreMissing(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords() // nothing else is written after the node records
		last := l.Stats().LastLogIndex
		require.True(t, l.CatchesUp(last))
		require.NoError(t, l.Disk.StoreLog(&raft.Log{Index: last + 1, Type: raft.LogCommand}))
		require.False(t, l.CatchesUp(last+1))
	})
}
