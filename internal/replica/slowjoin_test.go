package replica_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Until a new member has caught up, it has an old Raft configuration that does not list it as a
// member. The node must not conclude that it was removed, whether or not it can reach a leader.
func TestSlowJoinIsNotMistakenForRemoval(t *testing.T) {
	t.Parallel()
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		for i := range 100 { // enough data for several RPCs
			require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put(fmt.Sprint(i), strings.Repeat("v", 40<<10))).Code)
		}
		m := &Node{ID: "n2:1", Disk: raft.NewInmemStore(), Snapshots: NewSnapshots(), Tuning: Tuning(),
			Slow: 500 * time.Millisecond}
		c.Start(m)
		defer c.Crash(m)
		require.NoError(t, l.AddMember(timeoutCtx(t), m.ID, m.ID))
		require.Eventually(t, func() bool { return m.View().Initialized() }, time.Minute, time.Millisecond)
		c.Isolate(m)
		<-time.After(time.Minute)
		require.Len(t, m.Members().Servers, 1)
		c.Heal(m)
		c.Applied(m, l)
		require.Empty(t, m.Fatal)
	})
}

// A leader can start to replicate to a new node, and then lose the entry that adds it. The removal
// in this test leaves the same state.
func TestNodeThatWasNeverAMemberCanStillBeAdded(t *testing.T) {
	t.Parallel()
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		for i := range 100 { // enough data for several RPCs
			require.Equal(t, kvoncev1.Code_OK, l.Do(transport.Caller{}, Put(fmt.Sprint(i), strings.Repeat("v", 40<<10))).Code)
		}
		m := &Node{ID: "n2:1", Disk: raft.NewInmemStore(), Snapshots: NewSnapshots(), Tuning: Tuning(),
			Slow: 500 * time.Millisecond, Joins: true}
		c.Start(m)
		defer c.Crash(m)
		require.NoError(t, l.AddMember(timeoutCtx(t), m.ID, m.ID))
		require.Eventually(t, func() bool { return m.View().Initialized() }, time.Minute, time.Millisecond)
		c.Isolate(m)
		require.NoError(t, l.RemoveMember(timeoutCtx(t), m.ID))
		c.Restart(l) // This ends Raft's last attempt to replicate to the node.
		c.Leader()
		<-time.After(time.Minute)
		require.False(t, m.HasJoined())
		require.Empty(t, m.Fatal)

		c.Heal(m)
		require.NoError(t, l.AddMember(timeoutCtx(t), m.ID, m.ID))
		c.Applied(m, l)
		require.Len(t, m.Members().Servers, 2)
	})
}

// After the restart, the node has applied nothing, so only its log shows that it was a member.
func TestJoinedNodeThatRestartsJustAfterItsRemovalExits(t *testing.T) {
	t.Parallel()
	Run(t, 3, func(m *Node) { m.Joins = true }, func(t *testing.T, c *Cluster) {
		c.WaitRecords()
		l := c.Leader()
		m := c.Others(l)[0]
		require.NoError(t, l.RemoveMember(timeoutCtx(t), m.ID))
		require.Eventually(t, func() bool { return len(m.Members().Servers) == 2 }, time.Minute, time.Millisecond)
		c.Restart(m)
		require.Eventually(t, func() bool { return len(m.Fatal) > 0 }, time.Minute, time.Second)
	})
}
