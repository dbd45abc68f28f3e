package cluster

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A restarted node must list the founders' directory ids in its hello before it has read its log.
// Otherwise a founder whose directory is still empty would conclude that it is not a member, and
// would never join.
func TestFirstHelloListsDirectoryIDsOfFounders(t *testing.T) {
	c := &Config{ID: "n1", ClusterName: "c", InitialCluster: []datadir.Peer{{ID: "n1", RaftAddress: "a"}, {ID: "n2", RaftAddress: "b"}}}
	path := t.TempDir()
	dir, err := datadir.Open(path, c.ID, c.ClusterName)
	require.NoError(t, err)
	p, err := loadHandshake(c, dir)
	require.NoError(t, err)
	require.Empty(t, p.Local().Folders, "not bootstrapped yet")
	require.NoError(t, dir.Bootstrap(datadir.Members{"n1": dir.Identity().Directory, "n2": {2}}, c.InitialCluster))
	require.NoError(t, dir.Close())

	dir, err = datadir.Open(path, c.ID, c.ClusterName)
	require.NoError(t, err)
	p, err = loadHandshake(c, dir)
	require.NoError(t, err)
	require.True(t, p.Local().Bootstrapped)
	require.Len(t, p.Local().Folders, 2)
	require.NoError(t, dir.Close())
}

func TestPeerBelowFeatureLevelIsRejected(t *testing.T) {
	p := newHandshake(&Config{ID: "n1", ClusterName: "c"}, datadir.Identity{})
	h := &kvoncev1.PeerHello{Protocol: transport.PeerProtocol, ClusterName: "c", NodeId: "n2", Version: "v1", FeatureLevel: 6}
	require.ErrorContains(t, p.Check(h), "node n2 (version v1) supports feature level 6, but level 7 is required")
	require.ErrorContains(t, p.Check(h), "stop all nodes and upgrade them")
	h.FeatureLevel = fsm.MinServingLevel
	require.NoError(t, p.Check(h))

	p.identityChanged(func() datadir.Identity { return datadir.Identity{FeatureLevel: fsm.MinServingLevel + 1} })
	require.ErrorContains(t, p.Check(h), "but level 8 is required; upgrade it")
	h.FeatureLevel++
	require.NoError(t, p.Check(h))
}

func TestHoldBelowTheMinimumLevelIsNotAdvertised(t *testing.T) {
	p := newHandshake(&Config{ID: "n1", HoldLevel: 3}, datadir.Identity{FeatureLevel: 3})
	require.EqualValues(t, fsm.MinServingLevel, p.Local().GetFeatureLevel())
}

// soleVoter returns the replica of a one-node cluster whose member is n1.
func soleVoter(t *testing.T) *replica.Replica {
	c := memcluster.New(t, 1, nil)
	t.Cleanup(c.Close)
	return c.Leader().Replica
}

// A data directory that was restored by version 0.2.0 lacks the directory ids of the other members.
func TestWipedVoterIsRejectedEvenIfItsDirectoryIDIsUnknown(t *testing.T) {
	t.Parallel()
	p := newHandshake(&Config{ID: "n2", ClusterName: "test"}, datadir.Identity{Cluster: datadir.ID{1}})
	p.replica = soleVoter(t)
	hello := func(id string, cluster datadir.ID) *kvoncev1.PeerHello {
		return newHandshake(&Config{ID: id, ClusterName: "test"}, datadir.Identity{Cluster: cluster}).Local()
	}
	require.ErrorContains(t, p.Check(hello("n1", datadir.ID{})), "must not vote")
	require.NoError(t, p.Check(hello("n1", datadir.ID{1})))
	require.NoError(t, p.Check(hello("n4", datadir.ID{})), "a new member starts empty")
}

// The ids of replaced nodes accumulate over time. The hello message must omit them, because nodes
// cannot connect if the message exceeds its size limit.
func TestHelloOmitsRemovedMembers(t *testing.T) {
	t.Parallel()
	p := newHandshake(&Config{ID: "n1", ClusterName: "test"}, datadir.Identity{})
	p.replica = soleVoter(t)
	for i := range 5000 {
		gone := fmt.Sprintf("node-%d", i)
		p.confirmed.Note(gone, 1<<30)
		p.addresses.Found(gone, "10.0.0.1:4201")
	}
	p.confirmed.Note("n1", 7)
	require.Less(t, proto.Size(p.Local()), transport.MaxPeerHelloBytes)
	require.Equal(t, uint64(7), p.Local().Confirmed[0].Index)
}

// If a new node reuses the address of the member that it replaces, the node connects to itself
// whenever it dials that member.
func TestNodeThatDialsItselfDoesNotReportDuplicateID(t *testing.T) {
	n4 := func(address string, directory datadir.ID) *handshake {
		return newHandshake(&Config{ID: "n4", AdvertiseRaft: address}, datadir.Identity{Directory: directory})
	}
	p := n4("c:3", datadir.ID{1})
	require.ErrorContains(t, p.Check(p.Local()), "n4 dialed itself")
	require.ErrorContains(t, p.Check(n4("c:3", datadir.ID{2}).Local()), "duplicate node id", "another directory")
	require.ErrorContains(t, p.Check(n4("d:4", datadir.ID{1}).Local()), "duplicate node id", "a copied directory")
}

// A node of a replaced cluster may dial a new node before that node has joined the successor. The
// two clusters share node ids but not logs, so its confirmations would condemn healthy members.
func TestConfirmationsAreAcceptedOnlyFromOwnCluster(t *testing.T) {
	heard := func(own, peer datadir.ID) uint64 {
		h := newHandshake(&Config{ID: "n3"}, datadir.Identity{Cluster: peer}).Local()
		h.Confirmed = []*kvoncev1.PeerConfirmed{{NodeId: "n1", Index: 1000}}
		p := newHandshake(&Config{ID: "n4"}, datadir.Identity{Cluster: own})
		p.Learned(h, "")
		return p.confirmed.Of("n1")
	}
	require.EqualValues(t, 1000, heard(datadir.ID{1}, datadir.ID{1}))
	require.Zero(t, heard(datadir.ID{}, datadir.ID{1}))
}

// A false alarm must end with its cause, so a claim from an unrelated log is not stored.
func TestRollbackIsStoredOnlyIfThePeerSharesTheLog(t *testing.T) {
	t.Parallel()
	k, cluster, directory := soleVoter(t), datadir.ID{1}, datadir.ID{2}
	stored := func(own datadir.ID, voters datadir.Members) (stored bool) {
		p := newHandshake(&Config{ID: "n2", Fatal: func(error) {}}, datadir.Identity{Cluster: own, Directory: directory})
		p.replica, p.storeExclusion = k, func(err error) error { stored = true; return err }
		h := newHandshake(&Config{ID: "n3"}, datadir.Identity{Cluster: cluster}).Local()
		h.Confirmed, h.Voters = []*kvoncev1.PeerConfirmed{{NodeId: "n2", Index: 1 << 30}}, wireMembers(voters)
		require.ErrorContains(t, p.Check(h), "older copy")
		return stored
	}
	require.True(t, stored(cluster, nil))
	require.True(t, stored(datadir.ID{}, datadir.Members{"n2": directory}), "the copy was made before the node joined")
	require.False(t, stored(datadir.ID{}, nil))
}
