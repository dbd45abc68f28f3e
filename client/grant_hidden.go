package client

import (
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A lease counts from when its request was sent, so the wait in a busy cluster's queue uses it up. If
// a late grant were requested again, no handler would start, and each retry would lengthen the queue.
// The duration of a hidden lease therefore follows the delay that the client has last seen.

const (
	// defaultLease is short, so that a worker's crash does not block a message for long.
	defaultLease = 5 * time.Second
	// maxHiddenLease lets a duplicate outwait a crashed worker within maxWaitForHolder.
	maxHiddenLease = 45 * time.Second
	// delaysPerLease lets a grant arrive before its first renewal is due, at a third of its lease.
	delaysPerLease = 4
)

func hiddenLeaseFor(delay time.Duration) time.Duration {
	return min(max(defaultLease, delaysPerLease*delay), maxHiddenLease)
}

// requestLease calls send, which is a Begin or Extend call, with the duration that the terms ask for.
func (w *worker) requestLease(terms leaseTerms, send func(leaseMs uint64) (inboxResponse, error)) (inboxResponse, error) {
	if !terms.hidden {
		return send(terms.leaseMs)
	}
	lease := hiddenLeaseFor(time.Duration(w.client.leaseDelay.Load()))
	resp, err := send(uint64(lease.Milliseconds()))
	if limitMs := exceededLeaseLimit(err); limitMs > 0 {
		resp, err = send(limitMs)
	}
	// A duplicate learns the delay too, so that it can keep a message that it takes over.
	if resp.result() != nil {
		w.client.leaseDelay.Store(int64(time.Since(resp.Sent)))
	}
	return resp, err
}

// exceededLeaseLimit returns the limit that a Begin or Extend call has exceeded, or 0. For a hidden
// lease, that can only be inbox_lease_max_ms.
func exceededLeaseLimit(err error) uint64 {
	e, ok := errors.AsType[*Error](err)
	if !ok || e.Code != convert.Code(kvoncev1.Code_INVALID_COMMAND) {
		return 0
	}
	return e.Limit
}

// renewLateGrant renews a hidden lease before its handler starts, until a renewal arrives in time. The
// cluster accepts the renewal of an expired lease unless another worker has taken over. It reports
// whether the grant is usable.
func (g *Grant) renewLateGrant(ctx context.Context) bool {
	for {
		err := g.Extend(ctx)
		if g.hasEnded() {
			return false
		}
		if g.remaining() > 0 {
			return true
		}
		if err != nil {
			return false
		}
		g.worker.warnOfLateGrant(&g.message, g.leaseDuration())
	}
}
