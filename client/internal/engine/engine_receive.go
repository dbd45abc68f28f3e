package engine

import (
	"slices"
	"time"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// receive handles one response from a stream.
func (e *engine) receive(s *stream, r *kvoncev1.Response, now time.Time) {
	sent, ok := s.take(r.GetTag(), now)
	if !ok {
		return
	}
	s.term = max(s.term, r.GetTerm())
	e.measure(s, sent, r, now)
	s.checkAuth(sent.call, r)
	e.checkCode(r)
	e.checkNode(s, sent.kind, r, now)
	e.updateIdentity(s, sent, r)
	switch sent.kind {
	case kindKeepalive:
		e.handleKeepaliveResponse(s, r, now)
	case kindRegister:
		e.handleRegisterResponse(s, sent.call, r, now)
	case kindClose:
		e.handleCloseResponse(s, sent.call, r, now)
	case kindRead:
		e.handleReadResponse(s, sent.call, r, now)
	case kindUnregistered:
		e.handleUnregisteredResponse(s, sent.call, r, now)
	default:
		e.handleWriteResponse(s, sent, r, now)
	}
	e.updateLifecycle()
}

// checkAuth retires a stream whose credentials were rejected, because only a new stream reads them
// again. It makes the failure retryable if they may have been renewed: they were valid until now,
// or they were read before the call was made. The call is nil for a keepalive.
func (s *stream) checkAuth(c *call, r *kvoncev1.Response) {
	switch r.GetCode() {
	case kvoncev1.Code_OK:
		s.authenticated = true
	case kvoncev1.Code_UNAUTHENTICATED:
		readBeforeCall := c != nil && s.dial <= c.dials
		if s.authenticated || readBeforeCall {
			r.Code = kvoncev1.Code_NOT_READY
		}
		s.renewCredentials()
	}
}

// checkCode warns of a code from a later version, which may be retried without an error ever
// reaching the caller.
func (e *engine) checkCode(r *kvoncev1.Response) {
	if code := r.GetCode(); code != kvoncev1.Code_OK && kvoncev1.Code_name[int32(code)] == "" {
		e.log.Warn("the cluster returned an unknown error code; upgrade the client",
			"code", int32(code), "outcome", r.GetOutcome(), "message", r.GetMessage())
	}
}

// awaitToken makes an authentication or authorization failure retryable if an earlier attempt of
// the request was lost. A retry with a new token or more permissions can still determine whether
// the request ran.
func (s *stream) awaitToken(r *kvoncev1.Response) responseClass {
	r.RetryAfterMs = max(r.GetRetryAfterMs(), uint64(authRetryDelay.Milliseconds()))
	s.renewCredentials()
	return rejected
}

// checkNode retires the stream if a response shows that the client should switch to another node.
func (e *engine) checkNode(s *stream, k kind, r *kvoncev1.Response, now time.Time) {
	switch r.GetCode() {
	case kvoncev1.Code_NOT_LEADER:
		e.handleNotLeader(s, r.GetLeader(), now)
	case kvoncev1.Code_NOT_READY, kvoncev1.Code_TRANSFERRING, kvoncev1.Code_TIMEOUT, kvoncev1.Code_LEADERSHIP_LOST:
		e.markLeaderless(s, now)
	case kvoncev1.Code_SHUTTING_DOWN, kvoncev1.Code_WRONG_CLUSTER:
		e.leave(s, now)
	default:
		if k != kindRead {
			e.outage = outage{}
		}
		if r.GetOutcome() != kvoncev1.Outcome_REFUSED {
			e.noteProgress(s, k)
		}
	}
}

// handleNotLeader leaves a follower for the leader that it names. If that leader cannot be tried,
// the client stays and requests forwarding.
func (e *engine) handleNotLeader(s *stream, leader *kvoncev1.Leader, now time.Time) {
	addr := s.redirect(leader)
	if e.worthTrying(s, addr, now) {
		if e.clusterID == nil {
			// The stream is older than the cluster, so a new handshake must first report its ID.
			e.leave(s, now)
			return
		}
		accepted := e.endpoints.suggest(addr, e.clusterID)
		if accepted {
			e.outage.nextWrite = time.Time{} // The outage has probably ended.
			e.leave(s, now)
			return
		}
	}
	e.startForwarding(s, leader)
	e.markLeaderless(s, now)
}

// noteProgress records that the stream's node has served a request of the given kind.
func (e *engine) noteProgress(s *stream, k kind) {
	e.reconnects = 0
	if k != kindRead { // A node that cannot serve writes may still serve reads.
		s.leaderlessSince = time.Time{}
		s.served = true
	}
}

// markLeaderless records that a node has no usable leader. It retires the stream if the node stays
// leaderless for too long.
func (e *engine) markLeaderless(s *stream, now time.Time) {
	e.outage.noteRejection(now)
	if s.leaderlessSince.IsZero() {
		s.leaderlessSince = now
	} else if now.Sub(s.leaderlessSince) > e.leaderlessLimit(now) {
		e.leave(s, now)
	}
}

// leave retires the stream to a node that cannot serve requests.
func (e *engine) leave(s *stream, now time.Time) {
	e.outage.noteRejection(now)
	e.endpoints.markUnusable(s.addr, now)
	s.failure = nodeUnusable
	s.retire()
}

// updateIdentity updates the registration's state from a response, which may show that the
// registration was renewed or has ended.
func (e *engine) updateIdentity(s *stream, sent attempt, r *kvoncev1.Response) {
	if s.identity == nil && sent.kind != kindRegister {
		return
	}
	addedOwnEntry := sent.reachedLog(r) && sent.kind != kindUnregistered
	if addedOwnEntry && sent.at.After(e.lastEntry) {
		e.lastEntry = sent.at
	}

	succeeded := r.GetCode() == kvoncev1.Code_OK && r.GetIndex() > 0
	restartsTTL := sent.kind == kindKeepalive || sent.kind == kindWrite
	if succeeded && restartsTTL {
		s.identity.confirm(sent, r)
	}

	usesCurrentIdentity := e.id != nil && s.identity == e.id
	if usesCurrentIdentity && endsIdentity(r.GetCode()) && sent.kind != kindClose {
		// The receive method calls updateLifecycle after it has handled the response.
		e.id.ended = true
	}
}

func (e *engine) handleKeepaliveResponse(s *stream, r *kvoncev1.Response, now time.Time) {
	s.keepaliveInFlight = false
	switch {
	case isAuthFailure(r.GetCode()) && e.id != nil:
		e.log.Warn("a keepalive was denied; retrying with the current credentials until the client expires",
			"client", e.id.id, "reason", r.GetMessage())
		e.nextKeepalive = now.Add(min(authRetryDelay, e.id.ttl()/10))
		s.renewCredentials()
	case r.GetCode() != kvoncev1.Code_OK:
		e.nextKeepalive = now.Add(e.config.timing.rejected.Delay(20))
	default:
		s.committedAt = now
	}
}

// handleWriteResponse handles the response to one attempt of a write or a cancellation.
func (e *engine) handleWriteResponse(s *stream, sent attempt, r *kvoncev1.Response, now time.Time) {
	c := sent.call
	if c.finished {
		return
	}
	e.translateOldClusterError(c, r)
	class := classify(r)
	c.node = s.responder(r)
	c.rejection = nil
	if class == lost {
		c.attempts.lose()
	} else {
		c.attempts.settle()
	}
	if class == nonRetryable && c.attempts.lost && isAuthFailure(r.GetCode()) {
		class = s.awaitToken(r)
	}
	if class == nonRetryable && c.attempts.lost && c.label != "" && convert.IsUnknownCommand(r) {
		class = c.cancelUnsupported(r)
	}
	if e.recorder != nil {
		e.recordResponse(c, class, r)
	}
	switch class {
	case rejected, lost:
		e.retryWrite(s, sent, r, class, now)
	case nonRetryable:
		e.endNonRetryable(c, r)
	case expired:
		e.expire(c, r)
	case appliedWithResponse:
		e.finish(c, r, nil, responseOverhead+r.SizeVT())
	case appliedResponseGone:
		e.finish(c, nil, convert.Error(c.op, c.node, r, Applied), responseOverhead)
	case failed:
		e.finish(c, nil, convert.Error(c.op, c.node, c.causeOfFailure(r), NotApplied), responseOverhead)
	case unknowable:
		e.finish(c, nil, convert.Error(c.op, c.node, r, Unknown), keepResponse)
	}
}

// retryWrite schedules another attempt of a write, unless a cancellation in flight will resolve it.
func (e *engine) retryWrite(s *stream, sent attempt, r *kvoncev1.Response, class responseClass, now time.Time) {
	c := sent.call
	if class == rejected {
		c.rejection = r
	}
	if r.GetCode() == kvoncev1.Code_ANSWERS_FULL {
		c.identity.window.resetAcks()
	}
	retryQueued := c.index >= 0
	cancellationInFlight := c.attempts.inFlight != 0 && sent.kind != kindCancel
	if !retryQueued && !cancellationInFlight {
		e.retryWithBackoff(c, s, now)
	}
}

// endNonRetryable fails a call that no retry can fix. If an earlier attempt was lost, the call may
// have run, and its outcome stays unknown.
func (e *engine) endNonRetryable(c *call, r *kvoncev1.Response) {
	if c.attempts.noEffect() {
		e.finish(c, nil, convert.Error(c.op, c.node, r, NotApplied), 0)
	} else {
		e.finish(c, nil, convert.Error(c.op, c.node, r, Unknown), keepResponse)
	}
}

// expire handles a write whose registration expired before the write ran. It moves the write to the
// next registration if all its callers are still waiting, and fails it otherwise.
func (e *engine) expire(c *call, r *kvoncev1.Response) {
	if !e.mayOutliveRegistration(c) {
		e.finish(c, nil, convert.Error(c.op, c.node, r, NotApplied), 0)
		return
	}
	e.reissue(c)
}

// handleReadResponse handles the response to a read. Reads have no effect, so every failure is
// retried unless the request itself is at fault.
func (e *engine) handleReadResponse(s *stream, c *call, r *kvoncev1.Response, now time.Time) {
	if c.finished {
		return
	}
	c.node = s.node
	c.attempts.settle()
	switch {
	case r.GetCode() == kvoncev1.Code_OK:
		e.finish(c, r, nil, 0)
	case readFails(r):
		e.finish(c, nil, convert.Error(c.op, s.node, r, NotApplied), 0)
	default:
		c.rejection = r
		e.retryWithBackoff(c, s, now)
	}
}

// readFails reports whether a retry of a read would fail in the same way.
func readFails(r *kvoncev1.Response) bool {
	if isNonRetryable(r.GetCode()) || r.GetOutcome() == kvoncev1.Outcome_NOT_APPLIED {
		return true
	}
	return r.GetCode() == kvoncev1.Code_TOO_OLD || r.GetCode() == kvoncev1.Code_ANSWER_GONE
}

// handleUnregisteredResponse handles the response to a write without deduplication. Such a write is
// retried only if its attempt was rejected.
func (e *engine) handleUnregisteredResponse(s *stream, c *call, r *kvoncev1.Response, now time.Time) {
	if c.finished {
		return
	}
	c.node = s.responder(r)
	c.attempts.settle()
	switch classify(r) {
	case appliedWithResponse:
		e.finish(c, r, nil, 0)
	case appliedResponseGone:
		e.finish(c, nil, convert.Error(c.op, c.node, r, Applied), 0)
	case failed, expired, nonRetryable:
		e.finish(c, nil, convert.Error(c.op, c.node, r, NotApplied), 0)
	case rejected:
		c.rejection = r
		e.retryWithBackoff(c, s, now)
	default:
		e.finish(c, nil, convert.Error(c.op, c.node, r, Unknown), 0)
	}
}

// handleRegisterResponse handles the response to a registration request.
func (e *engine) handleRegisterResponse(s *stream, c *call, r *kvoncev1.Response, now time.Time) {
	if c.finished || c != e.registering {
		return
	}
	c.attempts.settle()
	permanent := isNonRetryable(r.GetCode()) || r.GetOutcome() == kvoncev1.Outcome_NOT_APPLIED
	failsBecauseFull := r.GetCode() == kvoncev1.Code_CLIENTS_FULL && e.config.FailWhenFull
	switch {
	case r.GetRegistered() != nil:
		e.registered(c, r.GetRegistered())
		e.finish(c, r, nil, 0)
		e.endpoints.suggest(s.addr, e.clusterID)
		e.retireAll(s)
	case e.adoptMaxTTL(r):
		e.resend(c, now)
	case permanent || failsBecauseFull:
		e.registrationFailed(c, r)
	default:
		e.retryRegistration(s, c, r, now)
	}
}

// retryRegistration schedules another registration attempt, if a registration is still needed. It
// reuses the secret, so that a lost response does not create a second client. It changes the secret
// only if the cluster reports that another client already uses it.
func (e *engine) retryRegistration(s *stream, c *call, r *kvoncev1.Response, now time.Time) {
	if r.GetCode() == kvoncev1.Code_VERIFIER_USED {
		c.secret = newSecret()
	}
	if e.writes.Len() == 0 && !e.eager {
		e.registering = nil
		e.finish(c, nil, convert.Error(c.op, s.node, r, NotApplied), 0)
		return
	}
	c.rejection = r
	e.retryWithBackoff(c, s, now)
}

// registrationFailed fails a rejected registration and all writes that are waiting for it.
func (e *engine) registrationFailed(c *call, r *kvoncev1.Response) {
	e.registering = nil
	e.eager = false
	e.finish(c, nil, convert.Error(c.op, "", r, NotApplied), 0)
	for e.writes.Len() > 0 {
		write := callAt(e.writes.Front())
		err := convert.Error(write.op, "", r, NotApplied)
		err.Message = "registration: " + err.Message
		e.finish(write, nil, err, 0)
	}
}

// retireAll retires both s and the current stream.
func (e *engine) retireAll(s *stream) {
	s.retire()
	if e.stream != nil {
		e.stream.retire()
	}
}

// handleCloseResponse handles the response to a close request. An unknown or expired client counts
// as closed, because an earlier attempt may have closed it.
func (e *engine) handleCloseResponse(s *stream, c *call, r *kvoncev1.Response, now time.Time) {
	if c.finished {
		return
	}
	c.attempts.settle()
	switch {
	case r.GetOutcome() == kvoncev1.Outcome_APPLIED || endsIdentity(r.GetCode()):
		e.recorder.record(journal.Ended())
		e.finish(c, r, nil, 0)
	case isNonRetryable(r.GetCode()):
		e.finish(c, nil, convert.Error(c.op, s.node, r, NotApplied), 0)
	default:
		c.rejection = r
		e.retryWithBackoff(c, s, now)
	}
}

// drop removes a closed stream and treats all attempts in flight on it as lost.
func (e *engine) drop(s *stream, now time.Time) {
	s.retire()
	delete(e.streams, s)
	if e.stream == s {
		e.stream = nil
	}
	if s.identity != nil {
		s.identity.window.resetAcks()
	}
	for _, sent := range s.takeAll() {
		if sent.kind != kindKeepalive && !sent.call.finished {
			sent.call.attempts.lose()
			e.lose(sent.call, now)
		}
	}
}

// takeAll removes and returns all attempts in flight on the stream, in the order in which they were
// sent.
func (s *stream) takeAll() []attempt {
	tags := make([]uint64, 0, len(s.pending))
	for tag := range s.pending {
		tags = append(tags, tag)
	}
	slices.Sort(tags)
	attempts := make([]attempt, len(tags))
	for i, tag := range tags {
		attempts[i] = s.pending[tag]
	}
	clear(s.pending)
	s.bytes, s.writes = 0, 0
	return attempts
}

// lose retries or fails a call after one of its attempts was lost.
func (e *engine) lose(c *call, now time.Time) {
	c.rejection = nil
	switch {
	case c.kind == kindUnregistered:
		e.finish(c, nil, c.fail(codeUnanswered, Unknown, "the connection was lost before the response arrived"), 0)
	case c.kind == kindWrite && c.identity.clusterLost:
		e.finish(c, nil, c.fail(convert.Code(kvoncev1.Code_WRONG_CLUSTER), Unknown, clusterGone), keepResponse)
	case c.index < 0:
		e.resend(c, now)
	}
}

// install makes s the current stream and lets queued retries be sent without further backoff.
func (e *engine) install(s *stream, clusterID []byte) {
	e.stream = s
	e.streams[s] = struct{}{}
	e.hasConnected = true
	e.connErr = nil
	e.fatalRounds = 0
	s.dial = e.dials
	if e.clusterID == nil && len(clusterID) > 0 {
		e.clusterID = clusterID
	}
	e.writeRetries.clearBackoff()
	e.otherRetries.clearBackoff()
}
