package replica_test

import (
	"github.com/kvonce/kvonce/internal/replica"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"

	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// excludingLeader fakes two remote nodes. x1 is the leader of a cluster that does not include the
// caller, and x0 never responds.
type excludingLeader struct {
	replica.Remotes
	cluster fsm.ID
}

func (s excludingLeader) Status(ctx context.Context, address string) (*kvoncev1.StatusResponse, error) {
	if address != "x1:1" {
		<-ctx.Done()
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return &kvoncev1.StatusResponse{Role: "leader", Ready: true, Term: 1 << 40, Incarnation: s.cluster[:]}, nil
}

// A node that exits because it was removed can never rejoin. A different cluster with the same name
// must therefore not be able to make the node exit in this way.
func TestRemovalIsAcceptedOnlyFromOwnCluster(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		own, other := fsm.ID{1}, fsm.ID{2}
		removed := func(local, remote fsm.ID) bool {
			return l.Disowned(t.Context(), local, excludingLeader{cluster: remote})
		}
		require.True(t, removed(own, own))
		require.False(t, removed(own, other))
		require.False(t, removed(fsm.ID{}, other), "a node that does not know its cluster trusts no leader")
	})
}
