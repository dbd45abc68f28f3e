package engine

import (
	"bytes"
	"time"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// frame collects the requests that can be sent on a stream now, as one gRPC message. It exists only
// during one call of engine.collect, under Driver.mu.
type frame struct {
	engine   *engine
	stream   *stream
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
	f := &frame{engine: e, stream: s, now: now}
	e.register(now)
	f.sendKeepalive()
	f.sendDue(&e.otherRetries)
	f.sendDue(&e.writeRetries)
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
func (e *engine) next(s *stream, now time.Time) time.Time {
	var next time.Time
	for _, due := range []time.Time{e.otherRetries.next(s), e.nextWriteDue(s, now), e.keepaliveDue(s)} {
		if due.IsZero() {
			continue
		}
		if next.IsZero() || due.Before(next) {
			next = due
		}
	}
	return next
}

// idle reports whether s is the current stream and its sender has nothing to do until the next
// keepalive.
func (e *engine) idle(s *stream) bool {
	queued := e.writes.Len() + e.others.Len() + e.writeRetries.Len() + e.otherRetries.Len()
	if queued > 0 {
		return false
	}
	isCurrent := s == e.stream && !s.retired
	// The sender has a timer for the next keepalive only if it could send one. See keepaliveDue.
	canSendKeepalive := !s.keepaliveInFlight && s.hasCapacity(frameOverhead)
	if !isCurrent || !canSendKeepalive {
		return false
	}
	identityMustChange := e.needsIdentity() || e.fromOldCluster(e.id)
	awaitsProbe := e.id != nil && e.id.resumed
	return !identityMustChange && !awaitsProbe && !e.closing && !e.verifyCluster
}

// next returns when the first call is due, or the zero time if there is none or it does not fit.
func (q *resendQueue) next(s *stream) time.Time {
	c, due := q.head()
	if c == nil || !s.hasCapacity(c.size) {
		return time.Time{}
	}
	return due
}

// keepaliveDue returns the time at which the next keepalive is due, or the zero time if no keepalive
// should be sent.
func (e *engine) keepaliveDue(s *stream) time.Time {
	renewable := e.id != nil && !e.id.ended && !e.deregistering
	if !renewable {
		return time.Time{}
	}
	canSendKeepalive := s.identity == e.id && !s.keepaliveInFlight && s.hasCapacity(frameOverhead)
	if !canSendKeepalive {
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
	return later(renewed.Add(e.keepaliveInterval()), e.nextKeepalive)
}

// hasCapacity reports whether one more request fits.
func (f *frame) hasCapacity(size int) bool {
	fitsInFrame := len(f.requests) == 0 || f.bytes+size <= FrameBytes
	return fitsInFrame && f.stream.hasCapacity(size)
}

// add appends a request to the frame and records it as in flight. The call is nil for a keepalive.
func (f *frame) add(k kind, c *call, r *kvoncev1.Request) {
	size := frameOverhead
	if c != nil {
		size = c.size
	}
	r.Tag = f.stream.send(attempt{kind: k, call: c, size: size, at: f.now})
	f.requests = append(f.requests, r)
	f.bytes += size
}

// nextProgress returns the Progress message for the frame's next request. The message specifies
// which stored responses the cluster may discard.
func (f *frame) nextProgress() *kvoncev1.Progress {
	window := f.engine.id.window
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
	e.requestedTTL = e.config.firstTTL()
	e.registering.secret = newSecret()
	if e.secret != nil {
		e.registering.secret = e.secret
	}
	e.otherRetries.add(e.registering, now)
}

// sendKeepalive adds a keepalive to the frame if one is due.
func (f *frame) sendKeepalive() {
	due := f.engine.keepaliveDue(f.stream)
	if due.IsZero() || due.After(f.now) || !f.hasCapacity(frameOverhead) {
		return
	}
	f.stream.keepaliveInFlight = true
	f.stream.keepaliveSentAt = f.now
	f.engine.id.window.resetAcks()
	touch := &kvoncev1.Touch{Progress: f.nextProgress()}
	f.add(kindKeepalive, nil, &kvoncev1.Request{Kind: &kvoncev1.Request_Touch{Touch: touch}})
	isProbe := f.now.Before(f.engine.renewalDue())
	if isProbe {
		f.stream.probeTag = f.stream.lastTag
	}
}

// sendDue adds each retry in q to the frame if its backoff has elapsed.
func (f *frame) sendDue(q *resendQueue) {
	for {
		c, due := q.head()
		if c == nil || due.After(f.now) || !f.hasCapacity(c.size) {
			return
		}
		if q == &f.engine.writeRetries && !f.takeWriteTurn() {
			return
		}
		q.remove(c)
		f.send(c)
	}
}

// sendUnsequenced adds the first attempts of reads and unregistered commands to the frame.
func (f *frame) sendUnsequenced() {
	for f.engine.others.Len() > 0 {
		c := f.engine.others.next(&f.stream.otherLoad, f.now)
		if c == nil || !f.hasCapacity(c.size) {
			return
		}
		f.engine.others.take(c)
		f.send(c)
	}
}

// sendNewWrites assigns sequence numbers to queued writes and adds them to the frame, while the
// window has capacity. An ordered client sends no new write while retries are queued.
func (f *frame) sendNewWrites() {
	e := f.engine
	if e.id != nil && e.id.resumed {
		f.probe()
		return
	}
	registered := e.id != nil && !e.id.ended
	retriesGoFirst := e.writeRetries.ordered && e.writeRetries.Len() > 0
	if !registered || retriesGoFirst {
		return
	}
	for e.writes.Len() > 0 && e.hasCapacity() {
		c := e.writes.next(&f.stream.writeLoad, f.now)
		if c == nil || !f.hasCapacity(c.size) || !f.takeWriteTurn() {
			return
		}
		e.writes.take(c)
		boundToOtherCluster := c.cluster != nil && !bytes.Equal(c.cluster, e.id.clusterID)
		if boundToOtherCluster {
			e.finish(c, nil, c.fail(convert.Code(kvoncev1.Code_WRONG_CLUSTER), Unknown, clusterGone), 0)
			continue
		}
		f.assignAndSend(c)
	}
}

// assignAndSend assigns a write its sequence number and adds its first attempt to the frame.
func (f *frame) assignAndSend(c *call) {
	c.identity = f.engine.id
	c.seq = c.identity.window.assign()
	f.engine.recorder.sent(c)
	f.send(c)
}

// send adds one attempt of a call to the frame.
func (f *frame) send(c *call) {
	request := &kvoncev1.Request{Trace: c.trace}
	attemptKind := c.kind
	switch {
	case c.cancelling:
		attemptKind = kindCancel
		cancel := &kvoncev1.Cancel{Sequence: c.seq, Progress: f.nextProgress(), Salt: c.salt, Command: c.command}
		request.Kind = &kvoncev1.Request_Cancel{Cancel: cancel}
	case c.kind == kindWrite:
		write := &kvoncev1.Write{Sequence: c.seq, Progress: f.nextProgress(), Salt: c.salt, Command: c.command}
		request.Kind = &kvoncev1.Request_Write{Write: write}
	case c.kind == kindUnregistered:
		request.Kind = &kvoncev1.Request_Unregistered{Unregistered: c.command}
	case c.kind == kindRead:
		request.Kind = &kvoncev1.Request_Read{Read: c.read}
	case c.kind == kindRegister:
		f.engine.recorder.record(journal.Registering(c.secret))
		request.Kind = &kvoncev1.Request_Register{Register: f.engine.registration(c)}
	case c.kind == kindClose:
		request.Kind = &kvoncev1.Request_Close{Close: c.closeRequest}
	}
	f.add(attemptKind, c, request)
}

func (e *engine) registration(c *call) *kvoncev1.Register {
	return &kvoncev1.Register{
		Verifier: verifierOf(c.secret),
		Name:     e.config.Name,
		TtlMs:    uint64(e.requestedTTL.Milliseconds()),
		Ordered:  e.config.Ordered,
	}
}
