package service

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// localReadPatience is how long a small read waits for a follower to catch up.
	localReadPatience = 100 * time.Millisecond
	// smallReadKeys is the size of the pages in which the SDKs read a lock's queue.
	smallReadKeys = 32
)

// isSmallRead reports whether a read returns only a few keys, without values. Larger responses could
// fill the connection that all forwarded requests share.
func isSmallRead(m *kvoncev1.Read) bool {
	r := m.GetRange()
	return r.GetKeysOnly() &&
		((r.GetLimit() > 0 && r.GetLimit() <= smallReadKeys) || string(r.GetEnd()) == string(r.GetStart())+"\x00")
}

// queryLeaderIfLate also sends a linearizable read to the leader, unless the returned function is
// called soon with the local response. The first response is used, except that the leader's errors
// are ignored. A lock holder must keep reading its key, even through a follower that is far behind.
func (h *requestHandler) queryLeaderIfLate(
	creds access.Credentials, m *kvoncev1.Read, reply replyFunc,
) replyFunc {
	var replied atomic.Bool
	ctx, cancel := context.WithCancel(context.Background())
	late := time.AfterFunc(localReadPatience, func() {
		r := &kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: m}}
		out := h.callLeader(ctx, transport.Caller{Credentials: creds}, r)
		if out.GetCode() == kvoncev1.Code_OK && !replied.Swap(true) {
			reply(out)
		}
	})
	return func(out *kvoncev1.Response) {
		late.Stop()
		cancel()
		if !replied.Swap(true) {
			reply(out)
		}
	}
}
