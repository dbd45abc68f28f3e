package engine

import "time"

// The engine retries each rejected write separately. With a backlog in every client, those retries
// can keep the nodes too busy to elect a leader. So once an outage outlasts a failover, such a client
// sends one write at a time, and the rest as soon as a node serves it.

// maxUnpacedCalls is the number of unfinished calls up to which a client has no backlog.
const maxUnpacedCalls = 16

// outage is a period in which no node could serve a write. Its zero value means that there is none.
type outage struct {
	began time.Time
	// nextWrite is the earliest time for the next attempt of any write.
	nextWrite time.Time
}

func (o *outage) noteRejection(now time.Time) {
	if o.began.IsZero() {
		o.began = now
	}
}

// takeTurn reports whether a client with that many unfinished calls may send a write now.
func (o *outage) takeTurn(calls int, now time.Time) bool {
	if o.began.IsZero() {
		return true
	}
	if now.Before(o.nextWrite) {
		return false
	}
	if elapsed := now.Sub(o.began); elapsed > unpacedOutage && calls > maxUnpacedCalls {
		o.nextWrite = now.Add(min(elapsed/pausesPerOutage, maxOutagePause))
	}
	return true
}

// takeWriteTurn never holds back an owner of locks or ephemeral keys, which must find the next leader
// before it loses them.
func (f *frame) takeWriteTurn() bool {
	e := f.engine
	return e.isOwner() || e.outage.takeTurn(e.open, f.now)
}

// nextWriteDue returns when the sender must look for a write to send, or the zero time.
func (e *engine) nextWriteDue(s *stream, now time.Time) time.Time {
	if now.Before(e.outage.nextWrite) {
		return e.outage.nextWrite
	}
	return e.writeRetries.next(s)
}
