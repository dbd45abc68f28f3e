package service_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/server/service"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/wire/forwarding"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func startForwarded(s *service.Service, r *kvoncev1.Request) <-chan *kvoncev1.Response {
	out := make(chan *kvoncev1.Response, 1)
	r.Forward = true
	s.Do(transport.Caller{}, r, func(r *kvoncev1.Response) { out <- r })
	return out
}

// muteLeader accepts a stream and its requests, and never responds.
type muteLeader struct {
	service.Remotes
	ctx      context.Context
	accepted bool
}

func (l *muteLeader) OpenForwarding(ctx context.Context, _ string) (forwarding.Stream, error) {
	l.ctx = ctx
	return l, nil
}

func (l *muteLeader) Send(*kvoncev1.CallFrame) error { return nil }

func (l *muteLeader) Recv() (*kvoncev1.CallFrame, error) {
	if !l.accepted {
		l.accepted = true
		return &kvoncev1.CallFrame{}, nil
	}
	<-l.ctx.Done()
	return nil, l.ctx.Err()
}

func TestForwardedRequestsKeepTheirOrder(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		follower := c.Others(c.Leader())[0]
		c.WaitRecords()
		requireResponse(t, kvoncev1.Code_NOT_LEADER, kvoncev1.Outcome_REFUSED, follower.Do(transport.Caller{}, Put("k", "v")))
		var responses []<-chan *kvoncev1.Response
		for range 2000 {
			responses = append(responses, startForwarded(follower.Service, Put("k", "v")))
		}
		first := (<-responses[0]).GetCommand().GetRevision()
		for i, out := range responses[1:] {
			require.Equal(t, first+uint64(i)+1, (<-out).GetCommand().GetRevision())
		}
	})
}

func TestG4RequestForwardedToAFrozenLeaderIsUnknown(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		leader := c.Leader()
		c.WaitRecords()
		s := service.Beside(c.Others(leader)[0].Replica, &muteLeader{})
		out := startForwarded(s, Put("k", "v"))
		synctest.Wait()
		require.NotZero(t, s.Budgets().WriteBytes.Stats().Used, "the follower charges the caller")
		c.Isolate(leader)
		requireResponse(t, kvoncev1.Code_LEADERSHIP_LOST, kvoncev1.Outcome_UNKNOWN, <-out)
		require.Zero(t, s.Budgets().WriteBytes.Stats().Used)
	})
}

func TestForwardedRequestTakesNoSecondHop(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		follower := c.Others(c.Leader())[0]
		c.WaitRecords()
		id, request := follower.View().ClusterID(), Put("k", "v")
		request.Forward = true
		out := make(chan *kvoncev1.Response, 1)
		peer := follower.Service.Peer()
		peer.(forwarding.Handler).Start(&kvoncev1.CallForRequest{Incarnation: id[:], Request: request}, func(r *kvoncev1.Response) { out <- r })
		requireResponse(t, kvoncev1.Code_NOT_LEADER, kvoncev1.Outcome_REFUSED, <-out)

		transfer := &kvoncev1.ClusterChange{Incarnation: id[:], TransferLeader: &kvoncev1.TransferLeaderRequest{Forward: true}}
		_, err := peer.(kvoncev1.ForwardingServer).Change(t.Context(), transfer)
		require.Equal(t, codes.FailedPrecondition, status.Code(err))
	})
}

func TestFollowerThatCannotCallItsLeaderIsNotReady(t *testing.T) {
	Run(t, 2, nil, func(t *testing.T, c *Cluster) {
		leader := c.Leader()
		follower := c.Others(leader)[0].Service
		require.Eventually(t, func() bool { return service.Ready(follower.Checks()) }, time.Minute, time.Millisecond)
		follower.LeaderUnreachable(leader.ID, "blocked")
		require.Contains(t, follower.Checks(), service.Check{Name: "leader", Detail: "blocked"})
		follower.LeaderUnreachable("a former leader", "blocked")
		require.True(t, service.Ready(follower.Checks()))
	})
}
