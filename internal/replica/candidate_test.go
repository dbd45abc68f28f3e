package replica

import (
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestCandidateOrderAfterLeaderFailure(t *testing.T) {
	type responses = map[raft.ServerID]*kvoncev1.SuccessionResponse
	lost := func(term, index uint64) *kvoncev1.SuccessionResponse {
		return &kvoncev1.SuccessionResponse{Lost: true, Stands: true, Term: 5, LastLogTerm: term, LastLogIndex: index}
	}
	stillConnected := &kvoncev1.SuccessionResponse{Stands: true, Term: 5, LastLogTerm: 5, LastLogIndex: 99}
	clockOff := &kvoncev1.SuccessionResponse{Lost: true, Term: 5, LastLogTerm: 5, LastLogIndex: 99}
	campaigning := &kvoncev1.SuccessionResponse{Lost: true, Standing: true, Term: 5, LastLogTerm: 5, LastLogIndex: 6}
	newer := &kvoncev1.SuccessionResponse{Lost: true, Term: 6}
	for name, c := range map[string]struct {
		all    responses
		rank   int
		agreed bool
	}{
		"equal logs, by id":                      {responses{"n2": lost(5, 7), "n1": lost(5, 7)}, 1, true},
		"the longer log first":                   {responses{"n2": lost(5, 8), "n1": lost(5, 7)}, 0, true},
		"a newer log term outranks a longer log": {responses{"n2": lost(5, 8), "n3": lost(6, 7)}, 1, true},
		"an ineligible node is skipped":          {responses{"n2": lost(5, 7), "n1": clockOff}, 0, true},
		"an active candidate goes first":         {responses{"n2": lost(5, 7), "n3": campaigning}, activeCandidateWeight, true},
		"one broken link":                        {responses{"n2": lost(5, 7), "n1": stillConnected}, 0, false},
		"no other voter responds":                {responses{"n2": lost(5, 7)}, 0, false},
		"a voter knows a newer term":             {responses{"n2": lost(5, 7), "n1": newer}, 0, false},
	} {
		rank, agreed := candidateRank(c.all, "n2", 3, 5)
		require.Equal(t, c.agreed, agreed, name)
		if agreed {
			require.Equal(t, c.rank, rank, name)
		}
	}
}
