package raftguard

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// electionTerm is later than the term of every entry in these tests.
const electionTerm = snapTerm + 5

// startVoter starts the follower "f" with the given membership. Its log ends at snapIndex in snapTerm.
func startVoter(t *testing.T, guarded bool, members raft.Configuration) *follower {
	logs := raft.NewInmemStore()
	fill(t, logs, members, snapTerm, 1, snapIndex, "good")
	return startFollower(t, guarded, logs, raft.NewInmemSnapshotStore())
}

// requestVotes sends the follower a pre-vote request and then a vote request.
func (f *follower) requestVotes(t *testing.T, candidate raft.ServerID, last logPosition) (preVote, vote bool) {
	t.Helper()
	preVoteRequest := &raft.RequestPreVoteRequest{RPCHeader: header(candidate), Term: electionTerm,
		LastLogTerm: last.term, LastLogIndex: last.index}
	var preVoteResponse raft.RequestPreVoteResponse
	require.NoError(t, f.leader.RequestPreVote("f", "f", preVoteRequest, &preVoteResponse))
	require.EqualValues(t, candidate, preVoteRequest.ID, "the sender's request is unchanged")

	voteRequest := &raft.RequestVoteRequest{RPCHeader: header(candidate), Term: electionTerm,
		LastLogTerm: last.term, LastLogIndex: last.index}
	var voteResponse raft.RequestVoteResponse
	require.NoError(t, f.leader.RequestVote("f", "f", voteRequest, &voteResponse))
	require.EqualValues(t, candidate, voteRequest.ID, "the sender's request is unchanged")
	return preVoteResponse.Granted, voteResponse.Granted
}

func withNonVoters(c raft.Configuration, ids ...raft.ServerID) raft.Configuration {
	for _, id := range ids {
		c.Servers = append(c.Servers, raft.Server{Suffrage: raft.Nonvoter, ID: id, Address: raft.ServerAddress(id)})
	}
	return c
}

func TestNodeWithOutdatedMembershipVotesForTheNewVoter(t *testing.T) {
	longer := logPosition{term: snapTerm, index: snapIndex + 1}
	nonVoterFirst := withNonVoters(voters("l"), "f", "new")
	slices.Reverse(nonVoterFirst.Servers)
	for name, c := range map[string]struct {
		members   raft.Configuration
		candidate logPosition
	}{
		"missed the addition":          {voters("l", "f"), longer},
		"missed the promotion":         {withNonVoters(voters("l", "f"), "new"), longer},
		"missed its own promotion too": {nonVoterFirst, longer},
		"has uncommitted entries":      {voters("l", "f"), logPosition{term: snapTerm + 1, index: snapIndex - 5}},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutGuardSynctest(t, func(t *testing.T, guarded bool) {
				preVote, vote := startVoter(t, guarded, c.members).requestVotes(t, "new", c.candidate)
				require.Equal(t, guarded, preVote)
				require.Equal(t, guarded, vote)
			})
		})
	}
}

func TestNodeWithoutMembershipVotes(t *testing.T) {
	withAndWithoutGuardSynctest(t, func(t *testing.T, guarded bool) {
		f := startFollower(t, guarded, raft.NewInmemStore(), raft.NewInmemSnapshotStore())
		preVote, vote := f.requestVotes(t, "l", logPosition{term: snapTerm, index: snapIndex})
		require.True(t, preVote)
		require.True(t, vote)
	})
}

func TestUnknownCandidatesGetOneVotePerTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startVoter(t, true, voters("l", "f"))
		longer := logPosition{term: snapTerm, index: snapIndex + 1}
		_, vote := f.requestVotes(t, "first", longer)
		require.True(t, vote)
		_, vote = f.requestVotes(t, "second", longer)
		require.False(t, vote)
	})
}

func TestRemovedNodeCannotRaiseTheTerm(t *testing.T) {
	for name, last := range map[string]logPosition{
		"shorter log":              {term: snapTerm, index: snapIndex - 1},
		"same log":                 {term: snapTerm, index: snapIndex},
		"longer log of older term": {term: snapTerm - 1, index: snapIndex + 5},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startVoter(t, true, voters("l", "f"))
				preVote, _ := f.requestVotes(t, "removed", last)
				require.False(t, preVote)
				f.requireIgnores(t, last)

				onlySnapshot := startFollower(t, true, raft.NewInmemStore(), raft.NewInmemSnapshotStore())
				onlySnapshot.install(t)
				onlySnapshot.requireIgnores(t, last)
			})
		})
	}
}

// requireIgnores sends a vote request that skips pre-vote and disregards a known leader, as in a transfer.
func (f *follower) requireIgnores(t *testing.T, last logPosition) {
	t.Helper()
	term := f.r.CurrentTerm()
	request := &raft.RequestVoteRequest{RPCHeader: header("removed"), Term: electionTerm, LeadershipTransfer: true,
		LastLogTerm: last.term, LastLogIndex: last.index}
	var response raft.RequestVoteResponse
	require.NoError(t, f.leader.RequestVote("f", "f", request, &response))
	require.False(t, response.Granted)
	require.Equal(t, term, f.r.CurrentTerm())
}
