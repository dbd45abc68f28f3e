package raftguard

import (
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

func TestRequestIsExtendedOnlyWithConsecutiveCommittedEntries(t *testing.T) {
	const stored = 2000
	for name, c := range map[string]struct {
		commit, wantLast uint64
		fifth            *raft.Log
	}{
		"uncommitted": {commit: 7, wantLast: 7},
		"up to date":  {commit: 0, wantLast: 1},
		"many":        {commit: stored, wantLast: maxExtendedEntries},
		"large":       {stored, 5, &raft.Log{Index: 5, Data: make([]byte, maxMessageBytes)}},
		"placeholder": {stored, 4, &raft.Log{Index: 5, Type: placeholder}},
		"compacted":   {commit: stored, wantLast: 4},
	} {
		logs := raft.NewInmemStore()
		for i := range uint64(stored) {
			require.NoError(t, logs.StoreLog(&raft.Log{Index: i + 1}))
		}
		if c.fifth != nil {
			require.NoError(t, logs.StoreLog(c.fifth))
		} else if name == "compacted" {
			require.NoError(t, logs.DeleteRange(5, 5))
		}
		req := &raft.AppendEntriesRequest{Entries: []*raft.Log{{Index: 1}}, LeaderCommitIndex: c.commit}
		(&Transport{logs: logs}).extendEntries(req)
		require.Len(t, req.Entries, int(c.wantLast), name)
		require.Equal(t, c.wantLast, req.Entries[c.wantLast-1].Index, name)
	}
}
