package client

import (
	"sync/atomic"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// pauseState is what a consumer has learned about a pause from the cluster's responses.
type pauseState struct {
	active atomic.Bool // set from a response that reports a pause until the next grant
	// reports counts those responses. If it has changed since a handler started, a pause overlapped.
	reports atomic.Uint64
}

func (p *pauseState) note(op string, resp *inboxResponse, err error) {
	switch {
	case err != nil && hasCodeOf(err, ErrPaused):
		p.active.Store(true)
		p.reports.Add(1)
	case op == "begin" && resp.result().GetStatus() == kvoncev1.InboxResult_GRANTED:
		p.active.Store(false)
	}
}
