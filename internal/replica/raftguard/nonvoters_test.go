package raftguard

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

const (
	quartetTimers = 500 * time.Millisecond
	// deliveryTime lets every possible RPC happen, but is too short for a leader to step down.
	deliveryTime = quartetTimers / 10
	// resumeTimeout is how long a quorum may take to elect a leader and commit a write.
	resumeTimeout = 3 * time.Second
)

var errLinkDown = errors.New("the link is down")

// linkRule reports whether an RPC passes. isVote is true for vote and pre-vote requests.
type linkRule func(from, to raft.ServerID, isVote bool) bool

// quartet is a cluster of the real Raft nodes a, b, c and d, whose links the test controls.
type quartet struct {
	nodes      map[raft.ServerID]*raft.Raft
	transports map[raft.ServerID]*Transport
	rule       atomic.Pointer[linkRule]
}

// ruledLink applies the quartet's rule to the RPCs that one node sends.
type ruledLink struct {
	Inner
	from raft.ServerID
	rule *atomic.Pointer[linkRule]
}

func (l ruledLink) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if passes := *l.rule.Load(); !passes(l.from, id, false) {
		return errLinkDown
	}
	return l.Inner.AppendEntries(id, target, req, resp)
}

func (l ruledLink) RequestPreVote(
	id raft.ServerID, target raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	if passes := *l.rule.Load(); !passes(l.from, id, true) {
		return errLinkDown
	}
	return l.Inner.RequestPreVote(id, target, req, resp)
}

// startQuartet returns once node a is the leader and all nodes have its log.
func startQuartet(t *testing.T, members raft.Configuration) *quartet {
	t.Cleanup(func() { <-time.After(2 * longTimers) }) // runs last; lets RPCs to dead nodes time out
	q := &quartet{nodes: map[raft.ServerID]*raft.Raft{}, transports: map[raft.ServerID]*Transport{}}
	q.allow(func(from, _ raft.ServerID, _ bool) bool { return from == "a" })
	ids := []raft.ServerID{"a", "b", "c", "d"}
	for i, inner := range inmem(ids...) {
		transport := NewTransport(ruledLink{inner, ids[i], &q.rule}, ids[i])
		n := newNode(ids[i], transport)
		n.config = testConfig(ids[i], quartetTimers)
		n.bootstrap(t, members)
		r := n.start(t)
		transport.SetTerm(r.CurrentTerm)
		transport.SetRaft(r)
		q.nodes[ids[i]], q.transports[ids[i]] = r, transport
	}
	q.awaitLeader(t, "a")
	return q
}

func (q *quartet) allow(rule linkRule) { q.rule.Store(&rule) }

func (q *quartet) awaitLeader(t *testing.T, id raft.ServerID) {
	require.Eventually(t, func() bool { return q.nodes[id].State() == raft.Leader }, testTimeout, pollInterval)
	<-time.After(deliveryTime)
}

// lose stops a node, and repairs the links between the others.
func (q *quartet) lose(id raft.ServerID) {
	q.allow(func(from, to raft.ServerID, _ bool) bool { return from != id && to != id })
	stop(q.nodes[id])
}

func (q *quartet) requireWritesResume(t *testing.T) {
	t.Helper()
	commitsWrite := func() bool {
		for _, r := range q.nodes {
			if r.State() == raft.Leader && r.Apply([]byte("write"), 0).Error() == nil {
				return true
			}
		}
		return false
	}
	require.Eventually(t, commitsWrite, resumeTimeout, pollInterval, "three of four nodes elect no leader")
}

func TestLeaderIsElectedAfterAnInterruptedRemoval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := startQuartet(t, voters("a", "b", "c", "d"))
		q.allow(func(from, to raft.ServerID, _ bool) bool { return from == "a" && to == "d" })
		q.nodes["a"].RemoveServer("d", 0, 0)
		<-time.After(deliveryTime)

		q.lose("a")
		q.requireWritesResume(t)
	})
}

// Only a stores the promotion of d. The next leader, b, reaches only d with its first entry. Node a
// then needs the vote of d, and c needs the vote of a, whose log is longer.
func TestLeaderIsElectedAfterAnInterruptedPromotion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := startQuartet(t, withNonVoters(voters("a", "b", "c"), "d"))
		q.allow(func(from, to raft.ServerID, isVote bool) bool {
			return from == "b" && (to == "d" || (to == "c" && isVote))
		})
		q.nodes["a"].AddVoter("d", "d", 0, 0)
		q.awaitLeader(t, "b")

		q.lose("b")
		q.requireWritesResume(t)
	})
}

// Raft makes only one attempt to send a node its removal.
func TestRemovedNodeReceivesItsRemovalOnceThatIsCommitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := startQuartet(t, voters("a", "b", "c", "d"))
		q.allow(func(from, to raft.ServerID, _ bool) bool { return from == "a" && to == "d" })
		removal := q.nodes["a"].RemoveServer("d", 0, 0)
		<-time.After(deliveryTime)

		q.allow(func(from, _ raft.ServerID, _ bool) bool { return from == "a" })
		require.NoError(t, removal.Error())
		<-time.After(deliveryTime)
		require.Equal(t, voters("a", "b", "c"), q.nodes["d"].GetConfiguration().Configuration())
	})
}

func TestPromotionReleasesTheEntriesThatWaitForACommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := startQuartet(t, withNonVoters(voters("a", "b", "c"), "d"))
		q.allow(func(from, to raft.ServerID, _ bool) bool { return from == "a" && to == "d" })
		write := q.nodes["a"].Apply([]byte("write"), 0)
		<-time.After(deliveryTime)
		require.Less(t, q.nodes["d"].LastIndex(), q.nodes["a"].LastIndex())

		promotion := q.nodes["a"].AddVoter("d", "d", 0, 0)
		<-time.After(deliveryTime)
		q.lose("c") // The new quorum now needs d.
		require.NoError(t, Await(within(t, resumeTimeout), write))
		require.NoError(t, Await(within(t, resumeTimeout), promotion))
	})
}

// Raft starts to replicate a membership change just before it reports the new membership.
func TestRemovalWaitsForItsCommitBeforeRaftReportsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := startQuartet(t, voters("a", "b", "c", "d"))
		leader := q.nodes["a"]
		q.allow(func(from, to raft.ServerID, _ bool) bool { return from == "a" && to == "d" })
		leader.Apply([]byte("takes the index of the removal"), 0)
		<-time.After(deliveryTime)

		removal := &raft.Log{Index: leader.LastIndex(), Term: leader.CurrentTerm(), Type: raft.LogConfiguration,
			Data: raft.EncodeConfiguration(voters("a", "b", "c"))}
		request := &raft.AppendEntriesRequest{RPCHeader: header("a"), Term: removal.Term, Entries: []*raft.Log{removal}}
		err := q.transports["a"].AppendEntries("d", "d", request, new(raft.AppendEntriesResponse))
		require.ErrorIs(t, err, ErrDeposed)
	})
}
