package raftguard

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

func votersOf(ids ...raft.ServerID) (members raft.Configuration) {
	for _, id := range ids {
		members.Servers = append(members.Servers, raft.Server{ID: id, Address: raft.ServerAddress(id)})
	}
	return members
}

// announceRepeatedly gives a node many chances to announce a commit.
func (q *quartet) announceRepeatedly(id raft.ServerID) {
	for range 10 {
		q.transports[id].HurryAnnouncements()
		q.transports[id].AnnounceCommit()
		<-time.After(time.Millisecond)
	}
}

func TestAnnouncementCommitsNoEntryThatLacksAQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := startQuartet(t, votersOf("a", "b", "c", "d"))
		committed := q.nodes["a"].CommitIndex()
		q.allow(func(from, to raft.ServerID, _ bool) bool { return from == "a" && to == "b" })
		write := q.nodes["a"].Apply([]byte("write"), 0)
		q.announceRepeatedly("a")
		require.Greater(t, q.nodes["b"].LastIndex(), committed)
		require.Equal(t, committed, q.nodes["b"].CommitIndex())
		require.Error(t, write.Error())
	})
}

// The former leader learns later commit indexes, which need not cover the entries that it has sent.
func TestFormerLeaderAnnouncesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := startQuartet(t, votersOf("a", "b", "c", "d"))
		former := q.transports["a"].announcer
		q.allow(func(raft.ServerID, raft.ServerID, bool) bool { return true })
		require.NoError(t, q.nodes["a"].LeadershipTransferToServer("b", "b").Error())
		q.awaitLeader(t, "b")

		stale := &recipient{known: raft.AppendEntriesRequest{Term: q.nodes["a"].CurrentTerm() - 1}}
		stale.known.PrevLogEntry = q.nodes["a"].LastIndex()
		_, _, isDue := former.nextAnnouncement(stale)
		require.False(t, isDue)

		stale.known.Term = q.nodes["b"].CurrentTerm()
		_, _, isDue = q.transports["b"].announcer.nextAnnouncement(stale)
		require.True(t, isDue, "only the term and the role differ")
	})
}

func TestAnnouncementWaitsUntilEntriesStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAnnouncer(&Transport{closed: make(chan struct{})})
		f := &recipient{changed: make(chan struct{}, 1)}
		signal(f.changed)
		due := make(chan bool, 1)
		go func() { due <- a.awaitChange(f) }()

		for range 10 {
			<-time.After(announceDelay / 3)
			a.mu.Lock()
			f.known.PrevLogEntry++
			a.mu.Unlock()
		}
		require.Empty(t, due, "each entry has carried the commit index")

		stopped := time.Now()
		require.True(t, <-due)
		require.LessOrEqual(t, time.Since(stopped), 2*announceDelay)
	})
}
