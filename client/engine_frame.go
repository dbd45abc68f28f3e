package client

import (
	"bytes"
	"time"

	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// frame collects the requests that can be sent on a stream now, as one gRPC message.
type frame struct {
	e        *engine
	s        *stream
	now      time.Time
	requests []*kvoncev1.Request
	bytes    int
	// progress is shared by the frame's requests. Only the first request also acknowledges ranges
	// of received responses.
	progress *kvoncev1.Progress
}

// collect returns the requests to send in the stream's next frame, or nil if there are none.
func (e *engine) collect(s *stream, now time.Time) []*kvoncev1.Request {
	e.abandonLapsedIdentity()
	if e.fromOldCluster(e.id) {
		e.releaseUnapplied()
	}
	if s.retired || s.identity != e.id {
		return nil
	}
	f := &frame{e: e, s: s, now: now}
	e.register(now)
	f.touch()
	f.sendDue(&e.retries)
	f.sendDue(&e.resends)
	f.sendUnsequenced()
	f.sendNewWrites()
	for _, r := range f.requests {
		r.Forward = s.forwarding
	}
	return f.requests
}

// next returns the time at which the next retry or keepalive is due on a stream, or the zero time
// if nothing is due. It ignores requests for which the stream has no capacity, because the sender
// is woken anyway when a response frees capacity.
func (e *engine) next(s *stream) time.Time {
	var next time.Time
	for _, t := range []time.Time{e.retries.next(s), e.resends.next(s), e.touchDue(s)} {
		if !t.IsZero() && (next.IsZero() || t.Before(next)) {
			next = t
		}
	}
	return next
}

// idle reports whether s is the current stream and its sender has nothing to do until the next
// keepalive.
func (e *engine) idle(s *stream) bool {
	queued := e.writes.Len() + e.others.Len() + e.resends.Len() + e.retries.Len()
	return queued == 0 && s == e.stream && !s.retired && s.hasCapacity(frameOverhead) &&
		!s.touching && !e.closing && !e.verifyCluster && !e.needsIdentity() && !e.fromOldCluster(e.id)
}

func (q *resendQueue) next(s *stream) time.Time {
	c, due := q.head()
	if c == nil || !s.hasCapacity(c.size) {
		return time.Time{}
	}
	return due
}

// touchDue returns the time at which the next keepalive is due, or the zero time if no keepalive
// should be sent.
func (e *engine) touchDue(s *stream) time.Time {
	if e.id == nil || e.id.ended || s.touching || e.deregistering || s.identity != e.id || !s.hasCapacity(frameOverhead) {
		return time.Time{}
	}
	due := e.renewalDue()
	if probe := s.probeDue(); !probe.IsZero() && probe.Before(due) {
		return probe
	}
	return due
}

// renewalDue returns the time at which the registration needs a keepalive.
func (e *engine) renewalDue() time.Time {
	renewed := e.lastEntry
	if e.id.lifetime != nil { // failed writes do not extend the lifetime
		renewed = e.id.confirmed
	}
	return later(renewed.Add(e.touchInterval()), e.nextTouch)
}

// hasCapacity reports whether one more request fits.
func (f *frame) hasCapacity(size int) bool {
	return f.s.hasCapacity(size) && (len(f.requests) == 0 || f.bytes+size <= frameBytes)
}

func (f *frame) add(k kind, c *call, r *kvoncev1.Request) {
	size := frameOverhead
	if c != nil {
		size = c.size
	}
	r.Tag = f.s.send(attempt{kind: k, call: c, size: size, at: f.now})
	f.requests = append(f.requests, r)
	f.bytes += size
}

// nextProgress returns the Progress message for the frame's next request. The message specifies
// which stored responses the cluster may discard.
func (f *frame) nextProgress() *kvoncev1.Progress {
	window := f.e.id.window
	if f.progress != nil {
		return f.progress
	}
	f.progress = &kvoncev1.Progress{FirstOutstanding: window.first}
	if ranges := window.takeAcks(); ranges != nil {
		return &kvoncev1.Progress{FirstOutstanding: window.first, Received: ranges}
	}
	return f.progress
}

// register queues a registration request if one is needed and none is pending.
func (e *engine) register(now time.Time) {
	if !e.needsIdentity() || e.registering != nil {
		return
	}
	e.registering = newCall(kindRegister, "register")
	e.registering.secret = newSecret()
	if e.secret != nil {
		e.registering.secret = e.secret
	}
	e.retries.add(e.registering, now)
}

func (f *frame) touch() {
	due := f.e.touchDue(f.s)
	if due.IsZero() || due.After(f.now) || !f.hasCapacity(frameOverhead) {
		return
	}
	f.s.touching, f.s.touchedAt = true, f.now
	f.e.id.window.resetAcks()
	f.add(kindTouch, nil, &kvoncev1.Request{Kind: &kvoncev1.Request_Touch{Touch: &kvoncev1.Touch{Progress: f.nextProgress()}}})
	if f.now.Before(f.e.renewalDue()) {
		f.s.probeTag = f.s.lastTag
	}
}

// sendDue adds each retry in q to the frame if its backoff has elapsed.
func (f *frame) sendDue(q *resendQueue) {
	for {
		c, due := q.head()
		if c == nil || due.After(f.now) || !f.hasCapacity(c.size) {
			return
		}
		q.remove(c)
		f.send(c)
	}
}

// sendUnsequenced adds the first attempts of reads and unregistered commands to the frame.
func (f *frame) sendUnsequenced() {
	for f.e.others.Len() > 0 {
		c := f.e.others.next(&f.s.otherLoad, f.now)
		if c == nil || !f.hasCapacity(c.size) {
			return
		}
		f.e.others.take(c)
		f.send(c)
	}
}

// sendNewWrites assigns sequence numbers to queued writes and adds them to the frame, while the
// window has capacity. An ordered client sends no new write while retries are queued.
func (f *frame) sendNewWrites() {
	e := f.e
	if e.id != nil && e.id.resumed {
		f.probe()
		return
	}
	if e.id == nil || e.id.ended || e.resends.ordered && e.resends.Len() > 0 {
		return
	}
	for e.writes.Len() > 0 && e.hasCapacity() {
		c := e.writes.next(&f.s.writeLoad, f.now)
		if c == nil || !f.hasCapacity(c.size) {
			return
		}
		e.writes.take(c)
		if c.cluster != nil && !bytes.Equal(c.cluster, e.id.incarnation) {
			e.finish(c, nil, c.fail(wireCode(kvoncev1.Code_WRONG_CLUSTER), Unknown, clusterGone), 0)
			continue
		}
		f.assignAndSend(c)
	}
}

// assignAndSend assigns a write its sequence number and adds its first attempt to the frame.
func (f *frame) assignAndSend(c *call) {
	c.identity, c.seq = f.e.id, f.e.id.window.assign()
	f.e.recorder.sent(c)
	f.send(c)
}

// send adds one attempt of a call to the frame.
func (f *frame) send(c *call) {
	r := &kvoncev1.Request{Trace: c.trace}
	k := c.kind
	switch {
	case c.cancelling:
		k = kindCancel
		r.Kind = &kvoncev1.Request_Cancel{Cancel: &kvoncev1.Cancel{Sequence: c.seq, Progress: f.nextProgress(), Salt: c.salt, Command: c.command}}
	case k == kindWrite:
		r.Kind = &kvoncev1.Request_Write{Write: &kvoncev1.Write{Sequence: c.seq, Progress: f.nextProgress(), Salt: c.salt, Command: c.command}}
	case k == kindUnregistered:
		r.Kind = &kvoncev1.Request_Unregistered{Unregistered: c.command}
	case k == kindRead:
		r.Kind = &kvoncev1.Request_Read{Read: c.read}
	case k == kindRegister:
		f.e.recorder.record(journal.Registering(c.secret))
		r.Kind = &kvoncev1.Request_Register{Register: f.e.registration(c)}
	case k == kindClose:
		r.Kind = &kvoncev1.Request_Close{Close: c.closeRequest}
	}
	f.add(k, c, r)
}

func (e *engine) registration(c *call) *kvoncev1.Register {
	return &kvoncev1.Register{Verifier: verifierOf(c.secret), Name: e.config.name,
		TtlMs: uint64(e.config.ttl.Milliseconds()), Ordered: e.config.ordered}
}
