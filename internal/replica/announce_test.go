package replica_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// These tests run on virtual time, which advances only if a timer is needed for progress.

func writeAt(t *testing.T, leader *Node) (index uint64) {
	out := leader.Do(transport.Caller{}, Put("k", "v"))
	require.Equal(t, kvoncev1.Code_OK, out.GetCode())
	return out.GetIndex()
}

func TestFollowerThatStartsAReadAppliesTheLastWriteAtOnce(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{3, 5} {
		Run(t, nodes, nil, func(t *testing.T, c *Cluster) {
			c.WaitRecords()
			leader := c.Leader()
			for _, follower := range c.Others(leader) {
				<-time.After(5 * time.Second) // No follower has read recently.
				index := writeAt(t, leader)
				// The read itself needs the clock to advance, to confirm the leadership.
				follower.Read(func(*fsm.State, error) {})
				synctest.Wait()
				require.GreaterOrEqual(t, follower.View().Index(), index)
			}
		})
	}
}

func TestFollowerWithAWatcherAppliesAWriteAtOnce(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		c.WaitRecords()
		leader := c.Leader()
		follower := c.Others(leader)[0]
		for range 5 {
			_, err := follower.Newest(t.Context()) // as guardWatchers does
			require.NoError(t, err)
			<-time.After(500 * time.Millisecond)
			index := writeAt(t, leader)
			synctest.Wait()
			require.GreaterOrEqual(t, follower.View().Index(), index)
		}
	})
}

func TestIdleFollowerAppliesAWriteSoon(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		c.WaitRecords()
		leader := c.Leader()
		for range 10 {
			index := writeAt(t, leader)
			<-time.After(20 * time.Millisecond)
			synctest.Wait()
			for _, follower := range c.Others(leader) {
				require.GreaterOrEqual(t, follower.View().Index(), index)
			}
		}
	})
}
