package main

import (
	"context"
	"crypto/sha256"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// This test kills the leader with SIGKILL and resends an increment that it applied.
// The new leader must return the stored response and not apply the increment again (G1, G3). The
// test uses the protocol directly, because a client would not resend a request that has a response.
func TestRetryAfterLeaderKillGetsTheStoredResponse(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, localcluster.Config{RestartDelay: 200 * time.Millisecond})
	secret := []byte("sixteen bytes...")
	verifier := sha256.Sum256(secret)
	registered := callLeader(t, c, &kvoncev1.Hello{}, &kvoncev1.Request{Kind: &kvoncev1.Request_Register{
		Register: &kvoncev1.Register{Verifier: verifier[:], Name: "failover", TtlMs: uint64(time.Hour.Milliseconds())}}})
	hello := &kvoncev1.Hello{ClientId: registered.GetRegistered().GetClientId(), Secret: secret}
	increment := &kvoncev1.Request{Kind: &kvoncev1.Request_Write{Write: &kvoncev1.Write{
		Sequence: 1, Progress: &kvoncev1.Progress{FirstOutstanding: 1}, Salt: []byte("a fixed salt"),
		Command: &kvoncev1.Command{Kind: &kvoncev1.Command_Increment{
			Increment: &kvoncev1.Increment{Key: []byte("failover"), Delta: 7}}}}}}
	first := callLeader(t, c, hello, increment)

	ctx, cancel := context.WithTimeout(t.Context(), 2*clustertest.ReadyTimeout)
	defer cancel()
	failover, err := c.KillLeader(ctx)
	require.NoError(t, err)
	require.NotEqual(t, failover.PID, failover.Killed.State().PID, "the leader's process is gone")

	retried := callLeader(t, c, hello, increment)
	require.True(t, retried.GetReplayed())
	require.True(t, proto.Equal(first.GetCommand(), retried.GetCommand()), "first %v, then %v", first, retried)
	require.Equal(t, first.GetIndex(), retried.GetIndex())
	require.Equal(t, result{exitOK, "7", ""}, newBinary(t, c).run("", "get", "failover", "--timeout", "1m"))
}

// callLeader sends a request to the current leader until it succeeds, and returns the response.
func callLeader(t *testing.T, c *localcluster.Cluster, hello *kvoncev1.Hello, r *kvoncev1.Request) *kvoncev1.Response {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), clustertest.ReadyTimeout)
	defer cancel()
	for {
		out, err := tryLeader(ctx, c, &kvoncev1.CallRequest{Hello: hello, Request: r})
		if out.GetResponse().GetCode() == kvoncev1.Code_OK {
			return out.GetResponse()
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			require.FailNow(t, "the request did not succeed", "response %v, error %v", out, err)
		}
	}
}

func tryLeader(ctx context.Context, c *localcluster.Cluster, r *kvoncev1.CallRequest) (*kvoncev1.CallResponse, error) {
	leader, _, err := c.Leader(ctx)
	if err != nil {
		return nil, err
	}
	conn, err := grpc.NewClient(leader.ClientAddress(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	return kvoncev1.NewKVClient(conn).Call(ctx, r)
}
