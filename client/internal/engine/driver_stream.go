package engine

import (
	"cmp"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// collect returns the requests for the stream's next frame, and the time at which to call it again
// if nothing wakes the sender before. That time may be zero.
func (d *Driver) collect(s *stream) ([]*kvoncev1.Request, time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if s.retired {
		return nil, time.Time{}
	}
	now := time.Now()
	requests := d.engine.collect(s, now)
	return requests, d.engine.next(s, now)
}

// handleResponses passes a frame's responses to the engine. It reports whether the stream is
// retired and fully drained, so that it can be closed.
func (d *Driver) handleResponses(s *stream, responses []*kvoncev1.Response) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	previousID := d.engine.id
	wasIdle := d.engine.idle(s)
	for _, r := range responses {
		d.engine.receive(s, r, now)
	}
	// Avoid waking a sender that has nothing to do.
	stillIdle := wasIdle && d.engine.idle(s) && d.engine.id == previousID
	if !stillIdle {
		d.wakeLocked()
	}
	return s.retired && len(s.pending) == 0
}

// dropStream handles the end of a stream. Unless the client had retired it, its node has failed.
func (d *Driver) dropStream(s *stream, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !s.retired {
		d.engine.connErr = err
		s.failure = cmp.Or(s.failure, connUnusable)
		d.engine.endpoints.markFailed(s.addr, time.Now())
		d.config.Log.Debug("stream closed", "endpoint", s.addr, "node", s.node, "err", err)
	}
	d.engine.drop(s, time.Now())
	d.wakeLocked()
}

func (d *Driver) awaitsResponses(s *stream) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(s.pending) > 0
}

// checkUnresponsive records the session's progress, and reports whether its node has stopped
// responding.
func (d *Driver) checkUnresponsive(s *session, now time.Time) bool {
	if !d.checkOverdue(s, now) {
		return false
	}
	timing := &d.config.timing
	allowance := turnsPerRequest * timing.lagSince(now)

	d.mu.Lock()
	defer d.mu.Unlock()
	if !s.stream.unresponsive(timing, now.Add(-allowance)) {
		return false
	}
	s.stream.countTimeout()
	s.stream.failure = nodeSilent
	return true
}

// checkOverdue records the session's progress, and reports whether its responses are overdue.
func (d *Driver) checkOverdue(s *session, now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	received := s.conn.received.Load()
	s.stream.noteReceived(received-s.received, now)
	s.received = received
	return s.stream.unresponsive(&d.config.timing, now)
}

// retireIfTooSlow moves a client with a short TTL to another node early. The stream is not closed,
// so a late response still counts.
func (d *Driver) retireIfTooSlow(s *stream, now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if s.endangersLifetime(now) {
		d.engine.endpoints.markFailed(s.addr, now)
		s.countTimeout()
		s.failure = nodeSilent
		s.retire()
	}
}
