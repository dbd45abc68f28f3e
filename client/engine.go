package client

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// maxReissues limits how often a call can be moved to a new registration. A call is moved when its
// registration expires before the call has run.
const maxReissues = 8

// engine is the client's protocol state machine. It holds the identity, the queued calls and the
// requests in flight. Callers and the sender and receiver goroutines drive it while holding the
// client's mutex. It does no I/O, starts no goroutines and takes the time as an argument, so tests
// can simulate long histories quickly.
type engine struct {
	config    *config
	log       logthrottle.Logger
	endpoints *endpoints

	id          *identity
	registering *call
	// eager requests a registration even if no write is waiting.
	eager bool
	// incarnation identifies the cluster that the client is bound to. It is nil until the client
	// has learned the cluster's identity.
	incarnation []byte
	// verifyCluster is set when a node reported a different cluster. It forces a connection
	// attempt, to check which cluster the endpoints belong to.
	verifyCluster bool

	// stream receives new requests, and is nil without a connection. streams also includes retired
	// streams that are still open.
	stream  *stream
	streams map[*stream]struct{}
	// writes holds the writes that have no sequence number yet. others holds the reads and
	// unregistered commands that have not been sent yet.
	writes, others sendQueue
	// resends holds the writes that need another attempt, and retries holds all other such calls.
	resends, retries resendQueue

	// open counts the application's unfinished calls. abandoned counts the unfinished calls whose
	// callers have stopped waiting.
	open, abandoned int
	lateResponses   responseCache

	closing bool
	// deregistering reports that Close has stopped waiting for calls and is ending the
	// registration.
	deregistering bool
	// drained is closed when the client is closing and all calls have finished.
	drained chan struct{}

	// lastEntry is the send time of this client's latest request that reached the Raft log.
	// nextTouch is the earliest time for the next keepalive (a Touch request).
	lastEntry, nextTouch time.Time

	// fastestCommit is the lowest latency of any request that reached the log, or zero.
	fastestCommit time.Duration

	// reconnects counts the connections made since a request last got a final result. connErr is
	// the most recent connection error.
	reconnects int
	connErr    error
	// lookups needs no lock.
	lookups lookups
	// forwarded reports that the client has ever been unable to reach the leader, and used a follower.
	forwarded bool
	// dials counts the rounds of connection attempts. Each round reads the credentials again.
	dials uint64
	// fatalRounds counts consecutive rounds in which every endpoint failed permanently.
	fatalRounds int

	// recorder is nil if the client has no journal.
	recorder *recorder
	// secret is restored from the journal when the previous process sent a registration but did not
	// record its result.
	secret []byte
	// stopped, if set, is the reason why the client accepts no more calls. If journalErr is set
	// too, the client also sends nothing more.
	stopped    *Error
	journalErr error
}

func newEngine(c *config) *engine {
	return &engine{config: c, log: logthrottle.Logger{Unthrottled: c.log}, endpoints: newEndpoints(c.endpoints, c.pinned),
		streams: make(map[*stream]struct{}), drained: make(chan struct{}), resends: resendQueue{ordered: c.ordered}, eager: c.eager}
}

// add queues a new call, or returns an error if the client cannot accept it.
func (e *engine) add(c *call) *Error {
	switch {
	case e.closing:
		return c.fail(CodeClosed, NotApplied, "")
	case e.stopped != nil:
		return c.fail(e.stopped.Code, NotApplied, e.stopped.Message)
	case e.recorder != nil && c.kind == kindWrite && (wroteEphemeral(c.command, true) || wroteEphemeral(c.command, false)):
		return c.fail(wireCode(kvoncev1.Code_INVALID_ARGUMENT), NotApplied, ephemeralWithJournal)
	case e.writes.Len()+e.others.Len() >= MaxWaiting:
		return c.fail(CodeTooManyWaiting, NotApplied, fmt.Sprintf("%d calls are already queued; retry later", MaxWaiting))
	}
	e.open++
	c.dials = e.dials
	c.enqueue(e.sendQueueOf(c))
	return nil
}

func (e *engine) sendQueueOf(c *call) *sendQueue {
	if c.kind == kindWrite {
		return &e.writes
	}
	return &e.others
}

func (c *call) enqueue(q *sendQueue) { c.waitList, c.element = q, q.PushBack(c) }

// dequeue removes a call from whichever queue it is in.
func (e *engine) dequeue(c *call) {
	if c.element != nil {
		c.waitList.remove(c)
	}
	e.queueOf(c).remove(c)
}

func (e *engine) queueOf(c *call) *resendQueue {
	if c.kind == kindWrite {
		return &e.resends
	}
	return &e.retries
}

// needsConnection reports whether the client has work that requires a connection.
func (e *engine) needsConnection() bool {
	return e.journalErr == nil && (e.id != nil || e.verifyCluster || e.needsIdentity() || e.others.Len() > 0 || e.retries.Len() > 0)
}

func (e *engine) needsIdentity() bool {
	return e.id == nil && (e.registering != nil || e.writes.Len() > 0 || e.eager)
}

// finish completes a call with a response or an error. storedBytes is passed to window.resolve.
func (e *engine) finish(c *call, r *kvoncev1.Response, err *Error, storedBytes int) {
	e.dequeue(c)
	c.finished, c.response, c.err = true, r, err
	if c.seq != 0 {
		if c.identity == e.id && !e.deregistering { // calls failed by Close stay unresolved in the journal
			e.recorder.resolved(c)
		}
		c.identity.window.resolve(c.seq, storedBytes)
	}
	close(c.done)
	if c.abandoned {
		e.abandoned--
		e.lateResponses.add(c)
		e.releaseDisowned(c)
	}
	if c.kind != kindRegister && c.kind != kindClose {
		e.open--
	}
	e.updateLifecycle()
}

// updateLifecycle drops an ended identity once all of its requests are resolved, and closes
// e.drained once a closing client has no unfinished calls. Calls that fail because of Close do not
// count as resolved, so their identity stays in the journal.
func (e *engine) updateLifecycle() {
	e.endLifetime(e.id)
	if e.id != nil && e.id.ended && !e.id.resumed && !e.deregistering && e.id.window.unresolved == 0 {
		e.config.log.Warn("client registration is no longer valid; the next write registers a new client", "client", e.id.id)
		e.id = nil
		e.recorder.record(journal.Ended())
		if e.stream != nil && e.stream.identity != nil {
			e.stream.retire()
		}
	}
	if e.closing && e.open == 0 {
		select {
		case <-e.drained:
		default:
			close(e.drained)
		}
	}
}

// retryWithBackoff schedules another attempt of a call, honoring any delay that the cluster
// requested.
func (e *engine) retryWithBackoff(c *call, s *stream, now time.Time) {
	due := time.Time{}
	if s == nil || !s.retired {
		due = now.Add(e.config.timing.refused.Delay(c.backoffs))
		c.backoffs++
	}
	if after := c.refusal.GetRetryAfterMs(); after > 0 {
		requested := min(time.Duration(after)*time.Millisecond, e.config.timing.maxRetry)
		due = now.Add(max(requested, due.Sub(now)))
	}
	e.resend(c, due)
}

// resend schedules a retry. After a journal failure, it ends the call instead, unless an attempt is
// still in flight.
func (e *engine) resend(c *call, due time.Time) {
	switch {
	case e.journalErr == nil:
		e.queueOf(c).add(c, due)
	case c.attempts.inFlight > 0:
	case c.kind == kindRead || c.attempts.noEffect():
		e.finish(c, nil, c.fail(CodeJournalFailed, NotApplied, e.journalErr.Error()), 0)
	default:
		e.finish(c, nil, c.fail(CodeJournalFailed, Unknown, e.journalErr.Error()), keepResponse)
	}
}

// abandon handles a caller that has stopped waiting. It returns an error whose outcome covers all
// attempts so far, or nil if the call has already finished. A write with an unknown outcome
// continues in the background.
func (e *engine) abandon(c *call, cause error) *Error {
	if c.finished {
		return nil
	}
	err := e.waitError(c)
	err.Cause = cause
	switch {
	case c.attempts.noEffect() || c.kind == kindRead:
		err.Outcome = NotApplied
		e.finish(c, nil, err, 0)
	case c.kind == kindWrite:
		err.Outcome = Unknown
		c.abandoned = true
		e.abandoned++
	default:
		err.Outcome = Unknown
		e.finish(c, nil, err, keepResponse)
	}
	return err
}

// abandonPart handles a caller that has stopped waiting for an unfinished write that may have run,
// while other callers still wait for it. It returns that caller's error. The write continues.
func (e *engine) abandonPart(c *call) *Error {
	c.partlyAbandoned = true
	return e.waitError(c)
}

// waitError returns an error that describes what an unfinished call is waiting for.
func (e *engine) waitError(c *call) *Error {
	switch {
	case c.attempts.inFlight > 0 || c.attempts.lost:
		return c.noResponseError("the request was sent but no response arrived")
	case c.refusal != nil:
		return e.refusalError(c, c.refusal)
	case e.registrationRefused(c):
		err := e.refusalError(c, e.registering.refusal)
		err.Message = "registration: " + err.Message
		return err
	case e.stream == nil && e.connErr == nil:
		addrs := strings.Join(slices.Concat(e.endpoints.configured, e.endpoints.learned), ", ")
		return c.fail(CodeUnavailable, NotApplied, "no connection to "+addrs+e.lookups.suffix())
	case e.stream == nil && errors.Is(e.connErr, errWrongCluster):
		return c.fail(wireCode(kvoncev1.Code_WRONG_CLUSTER), NotApplied, e.connErr.Error())
	case e.stream == nil:
		return c.fail(CodeUnavailable, NotApplied, "no connection: "+describeConnError(e.connErr.Error())+e.lookups.suffix())
	case e.id != nil && c.kind == kindWrite && !e.hasCapacity():
		return c.fail(CodeWindowFull, NotApplied, "too many earlier requests are unresolved")
	case e.stream.loadOf(c).overloaded:
		return c.fail(CodeNotSent, NotApplied, "the cluster responds too slowly for this rate of calls; send fewer")
	}
	return c.fail(CodeNotSent, NotApplied, "")
}

// registrationRefused reports whether a write is waiting because reachable nodes refused to
// register the client.
func (e *engine) registrationRefused(c *call) bool {
	return c.kind == kindWrite && e.id == nil && e.registering != nil && e.registering.refusal != nil && (e.stream != nil || e.connErr == nil)
}

// noResponseError returns the error for a call that may or may not have run. If a retry of the call
// failed authentication or authorization, the error message mentions that failure.
func (c *call) noResponseError(message string) *Error {
	if isAuthFailure(c.refusal.GetCode()) {
		message += "; the retry was denied: " + c.refusal.GetMessage()
	}
	return c.fail(CodeUnanswered, Unknown, message)
}

// refusalError returns the error for a call whose attempts were all refused. Where applicable, the
// message adds that no leader is known, or that the leader's advertised address is unreachable from
// this machine.
func (e *engine) refusalError(c *call, r *kvoncev1.Response) *Error {
	err := responseError(c, "", r, NotApplied)
	addr := r.GetLeader().GetClientAddress()
	if !e.endpoints.records[addr].failed.IsZero() {
		err.Message += fmt.Sprintf("; the leader advertises %s, which is unreachable or at its connection limit", addr)
	} else if r.GetCode() == kvoncev1.Code_NOT_LEADER && addr == "" {
		err.Message += "; no leader is known"
	}
	return err
}

// hasCapacity reports whether a new write may be sent under the identity.
func (e *engine) hasCapacity() bool {
	limit := e.config.maxUnresolved
	return e.id.window.hasCapacity() && (limit == 0 || e.abandoned < limit)
}

// cancel switches an abandoned request to cancellation: every further attempt sends a cancellation
// instead of the request.
func (e *engine) cancel(c *call, now time.Time) {
	if c.finished || c.cancelling {
		return
	}
	c.cancelling = true
	c.backoffs = 0
	e.resend(c, now)
}

// mayOutliveRegistration reports whether a write that has not run may be reissued after its
// registration has expired. A write that any caller has given up must end with its registration.
func (e *engine) mayOutliveRegistration(c *call) bool {
	return !c.abandoned && !c.partlyAbandoned && !e.closing && c.reissues < maxReissues
}

// reissue requeues a write that is known not to have run, so that it is sent under the next
// registration. Reissued writes keep their original order and precede writes that were never sent.
func (e *engine) reissue(c *call) {
	e.dequeue(c)
	before := e.writes.Front()
	for ; before != nil; before = before.Next() {
		other := before.Value.(*call)
		if other.identity != c.identity || other.seq > c.seq {
			break
		}
	}
	c.waitList, e.writes.passed = &e.writes, nil
	if before == nil {
		c.element = e.writes.PushBack(c)
	} else {
		c.element = e.writes.InsertBefore(c, before)
	}
	c.attempts, c.refusal, c.backoffs, c.salt = attemptTracker{}, nil, 0, newSalt()
	c.reissues++
	e.recorder.resolved(c)
	c.identity.window.resolve(c.seq, 0)
	e.updateLifecycle()
}

const clusterGone = "the request was sent to a cluster that has since been replaced"

// dropIdentity discards a registration whose cluster is permanently unreachable. Writes that were
// sent and not refused fail with outcome Unknown.
func (e *engine) dropIdentity() {
	id := e.id
	if id == nil {
		return
	}
	id.ended, id.clusterLost = true, true
	e.config.log.Warn("all endpoints belong to another cluster; dropping the client registration", "client", id.id)
	e.releaseUnapplied()
	for _, c := range slices.Clone(e.resends.calls) {
		e.finish(c, nil, c.fail(wireCode(kvoncev1.Code_WRONG_CLUSTER), Unknown, clusterGone), keepResponse)
	}
	e.updateLifecycle()
}

// registered installs the identity from a successful registration. The caller must retire the
// current stream, because that stream's handshake had no client ID.
func (e *engine) registered(c *call, r *kvoncev1.Registered) {
	e.id = newIdentity(c.secret, r)
	e.id.resumed, e.secret = e.secret != nil, nil
	e.id.confirmed = c.sent
	e.recorder.record(journal.Registered(r))
	e.incarnation = r.GetIncarnation()
	e.registering, e.eager = nil, false
	e.nextTouch = e.lastEntry.Add(e.touchInterval())
	e.config.log.Debug("registered", "client", e.id.id, "name", e.config.name)
}

// touchInterval returns how long the client may go without a log entry before it sends a keepalive.
// An owner of locks or ephemeral keys renews sooner, to leave more of its TTL for a failover.
func (e *engine) touchInterval() time.Duration {
	if e.id.lifetime != nil {
		return e.id.ttl() / 6
	}
	return e.id.ttl() / 3
}

// close fails all unsent calls and makes the engine reject new ones.
func (e *engine) close() {
	e.closing, e.eager = true, false
	e.failUnsent(CodeClosed, "")
	e.updateLifecycle()
}

// failUnsent fails all calls that have not been sent yet.
func (e *engine) failUnsent(code Code, message string) {
	for _, l := range []*sendQueue{&e.writes, &e.others} {
		for l.Len() > 0 {
			c := l.Front().Value.(*call)
			e.finish(c, nil, c.fail(code, NotApplied, message), 0)
		}
	}
}

// responseCache retains responses for UnknownError.Wait, oldest first.
type responseCache struct {
	calls []*call
	bytes int
}

func (k *responseCache) add(c *call) {
	if c.response == nil {
		return
	}
	k.calls = append(k.calls, c)
	k.bytes += c.storedBytes()
	for len(k.calls) > MaxKeptAnswers || k.bytes > MaxKeptBytes {
		old := k.calls[0]
		k.calls[0] = nil
		k.calls = k.calls[1:]
		k.bytes -= old.storedBytes()
		old.err = responseError(old, old.node, old.response, Applied)
		old.err.Code, old.err.Message = wireCode(kvoncev1.Code_ANSWER_GONE), "the response was evicted from the client's cache; call Wait sooner"
		old.response = nil
	}
}
