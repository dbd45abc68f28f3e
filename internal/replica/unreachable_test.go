package replica

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

// unreachableTransport is a transport on which every AppendEntries call fails.
type unreachableTransport struct{ raftguard.Inner }

var errUnreachable = errors.New("nobody there")

func (unreachableTransport) AppendEntries(raft.ServerID, raft.ServerAddress, *raft.AppendEntriesRequest, *raft.AppendEntriesResponse) error {
	return errUnreachable
}

// Raft stops sending heartbeats to a node when that node is removed or when the leader steps down.
// A sender must then stop waiting for a heartbeat.
func TestSenderStopsWaitingForRemovedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var member atomic.Bool
		member.Store(true)
		c := newReconnectTransport(unreachableTransport{})
		leads := func(raft.ServerID, uint64) bool { return member.Load() }
		c.leadsMember.Store(&leads)
		failed := make(chan error)
		go func() {
			failed <- c.AppendEntries("n2", "", &raft.AppendEntriesRequest{PrevLogEntry: 1}, &raft.AppendEntriesResponse{})
		}()
		synctest.Wait()
		member.Store(false)
		require.ErrorIs(t, <-failed, errUnreachable)
	})
}
