package service_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/service"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// authenticatingLeader is a remote leader that requires a token.
type authenticatingLeader struct{ service.Remotes }

func (authenticatingLeader) Call(context.Context, string, *kvoncev1.Request) (*kvoncev1.Response, error) {
	return &kvoncev1.Response{Code: kvoncev1.Code_UNAUTHENTICATED}, nil
}

func (authenticatingLeader) CallFor(_ context.Context, _ string, r *kvoncev1.CallForRequest) (*kvoncev1.Response, error) {
	if len(r.GetCaller().GetTokenHash()) == 0 {
		return &kvoncev1.Response{Code: kvoncev1.Code_UNAUTHENTICATED}, nil
	}
	return &kvoncev1.Response{Code: kvoncev1.Code_OK}, nil
}

// A lagging node may not know that authentication has been enabled. It must still forward the
// caller's credentials to the leader.
func TestLaggingNodeForwardsCredentials(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		c.WaitRecords()
		n := service.Beside(c.Others(c.Leader())[0].Replica, authenticatingLeader{})
		require.Equal(t, kvoncev1.Code_OK, n.Call(transport.WithCredentials(t.Context(), bearer("writer")), Put("a/k", "v")).Code)
	})
}
