package service_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/service"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// frozenLeader is a remote leader that never responds to a forwarded write. It signals when the
// follower stops waiting for the response.
type frozenLeader struct {
	service.Remotes
	id      string
	stopped chan error
}

func (f frozenLeader) Process(ctx context.Context, id string, _ *kvoncev1.ProcessKeyedRequest) (*kvoncev1.Response, error) {
	if id != f.id {
		return &kvoncev1.Response{Code: kvoncev1.Code_OK}, nil
	}
	<-ctx.Done()
	f.stopped <- ctx.Err()
	return nil, ctx.Err()
}

func TestKeyedWriteStopsWaitingForReplacedLeader(t *testing.T) {
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		c.WaitRecords()
		old := c.Leader()
		frozen := frozenLeader{id: old.ID, stopped: make(chan error, 10)}
		follower := service.Beside(c.Others(old)[0].Replica, frozen)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		c.Isolate(old)
		out := follower.Process(ctx, &kvoncev1.ProcessKeyedRequest{Call: &kvoncev1.InboxCall{
			Consumer: []byte("\x00http"), MessageKey: []byte("key"), Kind: &kvoncev1.InboxCall_Process{
				Process: &kvoncev1.Process{Delivery: &kvoncev1.Delivery{Fingerprint: []byte("f")}, Txn: &kvoncev1.Txn{}}}}})
		require.Equal(t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
		require.ErrorIs(t, <-frozen.stopped, context.Canceled, "the attempt did not wait for its deadline")
	})
}
