package raftguard

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// scripted is a transport whose AppendEntries responses come from a test function.
type scripted struct {
	*raft.InmemTransport
	respond func(id raft.ServerID, req *raft.AppendEntriesRequest) (uint64, error)
}

func (s *scripted) AppendEntries(id raft.ServerID, _ raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	term, err := s.respond(id, req)
	resp.Term = term
	return err
}

func accept(_ raft.ServerID, req *raft.AppendEntriesRequest) (uint64, error) { return req.Term, nil }

func newScripted(self raft.ServerID, respond func(raft.ServerID, *raft.AppendEntriesRequest) (uint64, error)) *Transport {
	return NewTransport(&scripted{inmem(self)[0], respond}, self)
}

func send(tr *Transport, id raft.ServerID, term uint64) {
	_ = tr.AppendEntries(id, raft.ServerAddress(id), &raft.AppendEntriesRequest{Term: term}, &raft.AppendEntriesResponse{})
}

// Confirmed reports whether WaitConfirmed would succeed immediately.
func (a *acks) Confirmed(term uint64, since time.Time, c raft.Configuration) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.confirmed(term, since, c)
}

// Raft's VerifyLeader succeeds when a non-voter responds, even though the only other voter is
// unreachable and could be the leader of a new term. WaitConfirmed must not succeed (G5).
func TestLeadershipCheckIgnoresNonVoters(t *testing.T) {
	t.Parallel()
	trs := inmem("a", "b", "n")
	b, _ := newPeer(t, "b", trs[1]), newPeer(t, "n", trs[2])
	tr := NewTransport(trs[0], "a")
	c := voters("a", "b", "n")
	c.Servers[2].Suffrage = raft.Nonvoter
	n := newNode("a", tr)
	n.bootstrap(t, c)
	r := n.start(t)
	elect(t, r, b, "a", "a")
	read := func(d time.Duration) error {
		since := time.Now()
		require.NoError(t, Await(within(t, testTimeout), r.VerifyLeader()))
		return tr.WaitConfirmed(within(t, d), r.CurrentTerm(), since, func() raft.Configuration { return c })
	}
	require.NoError(t, read(testTimeout))
	b.set(neverRespond)
	require.ErrorIs(t, read(100*time.Millisecond), context.DeadlineExceeded, "VerifyLeader succeeds, but WaitConfirmed must not")
}

// VerifyLeader counts any response that arrives after a read begins, but the guard counts only
// responses to RPCs that were sent after the read began. A response to an older RPC may have been
// queued while the process was paused (G5).
func TestLeadershipCheckRequiresRPCsSentAfterTheRead(t *testing.T) {
	sent, release := make(chan struct{}, 1), make(chan struct{})
	tr := newScripted("a", func(_ raft.ServerID, req *raft.AppendEntriesRequest) (uint64, error) {
		sent <- struct{}{}
		<-release
		return req.Term, nil
	})
	c := voters("a", "b")
	done := make(chan struct{})
	go func() { send(tr, "b", 3); close(done) }()
	<-sent
	before := time.Now().Add(-time.Hour)
	since := time.Now()
	close(release)
	<-done
	require.True(t, tr.Confirmed(3, before, c), "the RPC confirms a read that began before it was sent")
	require.False(t, tr.Confirmed(3, since, c))
	send(tr, "b", 3)
	require.True(t, tr.Confirmed(3, since, c))
}

func TestLeadershipCheckRequiresQuorumOfVoters(t *testing.T) {
	five := voters("a", "b", "c", "d", "e")
	observers := voters("a", "b", "c", "d", "e")
	for _, i := range []int{3, 4} {
		observers.Servers[i].Suffrage = raft.Nonvoter
	}
	for name, c := range map[string]struct {
		configuration raft.Configuration
		from          []raft.ServerID
		want          bool
	}{
		"single voter":             {voters("a"), nil, true},
		"one of two":               {voters("a", "b"), nil, false},
		"two of two":               {voters("a", "b"), []raft.ServerID{"b"}, true},
		"two of five":              {five, []raft.ServerID{"b"}, false},
		"three of five":            {five, []raft.ServerID{"b", "e"}, true},
		"the same voter twice":     {five, []raft.ServerID{"b", "b"}, false},
		"non-voters don't count":   {observers, []raft.ServerID{"d", "e"}, false},
		"non-voters and one voter": {observers, []raft.ServerID{"d", "e", "c"}, true},
		"leader is not a voter":    {voters("b", "c"), []raft.ServerID{"b"}, false},
		"leader is not a voter, all voters respond": {voters("b", "c"), []raft.ServerID{"b", "c"}, true},
		"non-members don't count":                   {voters("a", "b"), []raft.ServerID{"z"}, false},
		"no voters":                                 {raft.Configuration{}, nil, false},
	} {
		t.Run(name, func(t *testing.T) {
			tr, since := newScripted("a", accept), time.Now().Add(-time.Nanosecond)
			for _, id := range c.from {
				send(tr, id, 3)
			}
			require.Equal(t, c.want, tr.Confirmed(3, since, c.configuration))
		})
	}
}

func TestLeadershipCheckIsValidForOneTermOnly(t *testing.T) {
	var responseTerm uint64
	var failure error
	tr := newScripted("a", func(raft.ServerID, *raft.AppendEntriesRequest) (uint64, error) { return responseTerm, failure })
	c, since := voters("a", "b"), time.Now().Add(-time.Nanosecond)
	responseTerm = 4
	send(tr, "b", 4)
	require.True(t, tr.Confirmed(4, since, c))
	require.False(t, tr.Confirmed(5, since, c), "not for a newer term")
	responseTerm = 5
	send(tr, "b", 5)
	require.False(t, tr.Confirmed(4, since, c), "nor for an older one")
	require.False(t, tr.Confirmed(4, since, voters("a")), "even as the only voter")
	send(tr, "b", 4)
	require.True(t, tr.Confirmed(5, since, c), "a late message of an older term changes nothing")

	failure = errors.New("unreachable")
	since = time.Now()
	send(tr, "b", 5)
	require.False(t, tr.Confirmed(5, since, c), "a failed RPC confirms nothing")
	failure, responseTerm = nil, 7
	send(tr, "b", 5)
	require.False(t, tr.Confirmed(5, since, c), "a response with a newer term is a rejection")
	_, ok := tr.LastAck("b")
	require.False(t, ok)
}

// Two events with the same timestamp could have happened in either order.
func TestLeadershipCheckIgnoresRPCWithSameTimestamp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, since := newScripted("a", accept), time.Now()
		send(tr, "b", 3)
		require.False(t, tr.Confirmed(3, since, voters("a", "b")))
		<-time.After(time.Nanosecond)
		send(tr, "b", 3)
		require.True(t, tr.Confirmed(3, since, voters("a", "b")))
	})
}

func TestWaitConfirmed(t *testing.T) {
	tr, c := newScripted("a", accept), voters("a", "b")
	called := make(chan struct{}, 16)
	wait := func(ctx context.Context, term uint64) <-chan error {
		result := make(chan error, 1)
		since := time.Now().Add(-time.Nanosecond)
		go func() {
			result <- tr.WaitConfirmed(ctx, term, since, func() raft.Configuration {
				called <- struct{}{}
				return c
			})
		}()
		<-called
		return result
	}
	proved := wait(context.Background(), 3)
	send(tr, "b", 3)
	require.NoError(t, <-proved)
	at, ok := tr.LastAck("b")
	require.True(t, ok)
	require.WithinDuration(t, time.Now(), at, time.Minute)

	passed := wait(context.Background(), 3)
	send(tr, "z", 4)
	require.ErrorIs(t, <-passed, errTermPassed)

	ctx, cancel := context.WithCancelCause(context.Background())
	ended := wait(ctx, 4)
	why := errors.New("the caller went away")
	cancel(why)
	require.ErrorIs(t, <-ended, why)
}
