package service_test

import (
	"context"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/service"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// lossyLeader is a remote leader whose first response is lost, and which refuses later attempts.
type lossyLeader struct {
	service.Remotes
	calls int
}

func (l *lossyLeader) CallFor(context.Context, string, *kvoncev1.CallForRequest) (*kvoncev1.Response, error) {
	if l.calls++; l.calls == 1 {
		return nil, io.EOF
	}
	return &kvoncev1.Response{Code: kvoncev1.Code_WINDOW_EXCEEDED, Outcome: kvoncev1.Outcome_REFUSED, Index: 9}, nil
}

func TestG4ForwardedWriteIsNotRefusedAfterALostAttempt(t *testing.T) {
	Run(t, 2, nil, func(t *testing.T, c *Cluster) {
		c.WaitRecords()
		follower, leader := c.Others(c.Leader())[0], &lossyLeader{}
		call := func() *kvoncev1.Response {
			return service.Beside(follower.Replica, leader).CallRegistered(t.Context(), &kvoncev1.Hello{ClientId: 1}, Increment(1, "n"))
		}
		out := call()
		requireResponse(t, kvoncev1.Code_WINDOW_EXCEEDED, kvoncev1.Outcome_UNKNOWN, out)
		require.Zero(t, out.GetIndex(), "an index would resolve the sequence number")
		requireResponse(t, kvoncev1.Code_WINDOW_EXCEEDED, kvoncev1.Outcome_REFUSED, call())
	})
}

func TestForwardedCallWithoutARequestIsRejected(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		leader := c.Leader()
		id := leader.Replica.View().ClusterID()
		out, err := leader.Service.Peer().CallFor(t.Context(), &kvoncev1.CallForRequest{Incarnation: id[:]})
		require.NoError(t, err)
		requireResponse(t, kvoncev1.Code_INVALID_ARGUMENT, kvoncev1.Outcome_REFUSED, out)
	})
}
