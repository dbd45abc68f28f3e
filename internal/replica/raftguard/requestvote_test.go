package raftguard

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// staleConnTransport simulates pooled connections to a peer that has restarted: the first
// staleConns requests fail.
type staleConnTransport struct {
	*raft.InmemTransport
	staleConns, attempts int
	err                  error // replaces io.EOF
}

func (r *staleConnTransport) RequestVote(_ raft.ServerID, _ raft.ServerAddress, _ *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if r.attempts++; r.attempts <= r.staleConns {
		return cmp.Or(r.err, io.EOF)
	}
	resp.Granted = true
	return nil
}

func TestVoteRequestIsRetriedOnStaleConnections(t *testing.T) {
	_, inner := raft.NewInmemTransport("n1")
	for staleConns, granted := range map[int]bool{0: true, 3: true, 99: false} {
		r := &staleConnTransport{InmemTransport: inner, staleConns: staleConns}
		var resp raft.RequestVoteResponse
		err := NewTransport(r, "n1").RequestVote("n2", "n2", &raft.RequestVoteRequest{}, &resp)
		require.Equal(t, granted, resp.Granted)
		require.Equal(t, granted, err == nil)
		require.LessOrEqual(t, r.attempts, maxVoteAttempts)
	}
}

func TestVoteRequestIsRetriedWhileAVoterWaitsForItsDisk(t *testing.T) {
	_, inner := raft.NewInmemTransport("n1")
	for timeouts, granted := range map[int]bool{2: true, 99: false} {
		r := &staleConnTransport{InmemTransport: inner, staleConns: timeouts, err: fmt.Errorf("decode: %v", os.ErrDeadlineExceeded)}
		err := NewTransport(r, "n1").RequestVote("n2", "n2", &raft.RequestVoteRequest{}, &raft.RequestVoteResponse{})
		require.Equal(t, granted, err == nil)
	}
}
