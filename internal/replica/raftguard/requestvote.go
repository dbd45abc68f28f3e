package raftguard

import (
	"errors"
	"io"
	"os"
	"strings"
	"syscall"

	"github.com/hashicorp/raft"
)

// Raft requests each peer's vote only once per term, over a pooled connection. If the peer has
// restarted since the connection was opened, the request fails and so may the election. Vote
// requests are therefore retried, which is safe because they are idempotent.

// maxVoteAttempts exceeds the number of pooled connections per peer (MaxPool).
const maxVoteAttempts = 5

// maxVoteTimeouts is how many RPC timeouts a vote may take. A voter syncs four times before it
// responds, so with only one, slow disks could elect no leader at any election timeout.
const maxVoteTimeouts = 3

// RequestVote implements raft.Transport.
func (t *Transport) RequestVote(
	id raft.ServerID, target raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) (err error) {
	for range maxVoteTimeouts {
		err = retryOnClosedConn(func() error { return t.Inner.RequestVote(id, target, req, resp) })
		if !isTimeout(err) {
			return err
		}
	}
	return err
}

// isTimeout compares the text, which survives Raft's decoder whether or not it wraps the error.
func isTimeout(err error) bool {
	return err != nil && strings.Contains(err.Error(), os.ErrDeadlineExceeded.Error())
}

// RequestPreVote implements raft.WithPreVote.
func (t *Transport) RequestPreVote(
	id raft.ServerID, target raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	return retryOnClosedConn(func() error { return t.Inner.RequestPreVote(id, target, req, resp) })
}

// retryOnClosedConn calls the send function, and retries as long as it fails because the peer
// closed the connection.
func retryOnClosedConn(send func() error) (err error) {
	for range maxVoteAttempts {
		err = send()
		closedByPeer := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
		if !closedByPeer {
			return err
		}
	}
	return err
}
