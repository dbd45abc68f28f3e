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
func (t *Transport) RequestVote(id raft.ServerID, target raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	for timeouts := 1; ; timeouts++ {
		err := retryOnClosedConn(func() error { return t.Inner.RequestVote(id, target, req, resp) })
		// Compare the text, which survives Raft's decoder whether or not it wraps the error.
		if err == nil || timeouts == maxVoteTimeouts || !strings.Contains(err.Error(), os.ErrDeadlineExceeded.Error()) {
			return err
		}
	}
}

// RequestPreVote implements raft.WithPreVote.
func (t *Transport) RequestPreVote(id raft.ServerID, target raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return retryOnClosedConn(func() error { return t.Inner.RequestPreVote(id, target, req, resp) })
}

// retryOnClosedConn calls the send function, and retries as long as it fails because the peer
// closed the connection.
func retryOnClosedConn(send func() error) (err error) {
	for range maxVoteAttempts {
		err = send()
		if !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.EPIPE) {
			return err
		}
	}
	return err
}
