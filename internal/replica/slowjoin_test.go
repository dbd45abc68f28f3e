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
		require.Eventually(t, func() bool { return m.View().Born() }, time.Minute, time.Millisecond)
		c.Isolate(m)
		<-time.After(time.Minute)
		require.Len(t, m.Members().Servers, 1)
		c.Heal(m)
		c.Applied(m, l)
		require.Empty(t, m.Fatal)
	})
}
