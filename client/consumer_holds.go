package client

import (
	"sync"
	"sync/atomic"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// maxKnownStops is the number of messages that a cluster allows to be stopped at once.
const maxKnownStops = 10_000

// holds is what a consumer has learned about pauses and stops from the cluster's responses.
type holds struct {
	paused atomic.Bool // set from a response that reports a pause until the next grant
	// pauseReports counts those responses. If it has changed since a handler started, a pause
	// overlapped.
	pauseReports atomic.Uint64

	anyStopped atomic.Bool // whether stopped has entries; keeps healthy traffic off the mutex
	mu         sync.Mutex
	stopped    map[string]bool // message keys
}

func (h *holds) note(op, key string, resp *inboxResponse, err error) {
	switch {
	case err != nil && hasCodeOf(err, ErrPaused):
		h.paused.Store(true)
		h.pauseReports.Add(1)
	case err != nil && hasCodeOf(err, ErrStopped):
		h.setStopped(key, true)
	case op == "extend" && err == nil && h.anyStopped.Load():
		h.setStopped(key, false)
	case op == "begin" && resp.result() != nil:
		if resp.result().GetStatus() == kvoncev1.InboxResult_GRANTED {
			h.paused.Store(false)
		}
		if h.anyStopped.Load() {
			h.setStopped(key, false)
		}
	}
}

func (h *holds) setStopped(key string, stopped bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.stopped, key)
	if stopped {
		// Another worker may have finished these messages. Forgetting a stop is safe, because the
		// cluster enforces it.
		if h.stopped == nil || len(h.stopped) >= maxKnownStops {
			h.stopped = map[string]bool{}
		}
		h.stopped[key] = true
	}
	h.anyStopped.Store(len(h.stopped) > 0)
}

// covers reports whether an operator held the message when the cluster last responded about it.
func (h *holds) covers(key string) bool {
	if paused := h.paused.Load(); paused || !h.anyStopped.Load() {
		return paused
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.stopped[key]
}
