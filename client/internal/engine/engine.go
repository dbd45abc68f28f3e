package engine

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// maxReissues limits how often a call can be moved to a new registration. A call is moved when its
// registration expires before the call has run.
const maxReissues = 8

// engine is the client's protocol state machine. It holds the identity, the queued calls and the
// requests in flight. Callers and the sender and receiver goroutines drive it through the
// driver, which holds its mutex. It does no I/O, starts no goroutines and takes the time as an
// argument, so tests can simulate long histories quickly.
//
// Driver.mu guards every field except config, log, lookups and drained. It also guards the calls,
// streams, identities and endpoints that the engine refers to.
type engine struct {
	config    *Config
	log       logthrottle.Logger
	endpoints *endpoints

	// id is the current registration, or nil. registering is the unfinished request for the next
	// one, or nil. At most one of them is set.
	id          *identity
	registering *call
	// requestedTTL is the TTL that the unfinished registration requests.
	requestedTTL time.Duration
	// eager requests a registration even if no write is waiting.
	eager bool
	// clusterID identifies the cluster that the client is bound to. It is nil until the client
	// has learned the cluster's identity.
	clusterID []byte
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
	// writeRetries holds the writes that need another attempt, and otherRetries holds all other
	// such calls.
	writeRetries, otherRetries resendQueue

	// open counts the unfinished calls, except registration and close requests. abandoned counts
	// those among them that have call.abandoned set.
	open, abandoned int
	// lateResponses holds the responses to abandoned calls.
	lateResponses responseCache

	// closing reports that the engine accepts no more calls. It is never cleared.
	closing bool
	// deregistering reports that Close has stopped waiting for calls and is ending the
	// registration.
	deregistering bool
	// drained is closed when the client is closing and all calls have finished.
	drained chan struct{}

	// lastEntry is the send time of this client's latest request that reached the Raft log.
	// nextKeepalive is the earliest time for the next keepalive (a Touch request).
	lastEntry, nextKeepalive time.Time

	outage outage

	// fastestCommit is the lowest latency of any request that reached the log, or zero.
	fastestCommit time.Duration

	// reconnects counts the connections made since a request last got a final result. connErr is
	// the most recent connection error.
	reconnects int
	connErr    error
	// lookups is safe for concurrent use, because gRPC's resolvers update it.
	lookups lookups
	// forwarded reports that the client has ever been unable to reach the leader, and used a
	// follower.
	forwarded bool
	// hasConnected reports that the client has ever had a stream.
	hasConnected bool
	// crowdEnds is set if the client has started together with many others. Until then, it waits
	// longer at a node without a leader, and retries less often; see conn_crowd.go.
	crowdEnds time.Time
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

func newEngine(c *Config) *engine {
	return &engine{
		config:       c,
		log:          logthrottle.Logger{Unthrottled: c.Log},
		endpoints:    newEndpoints(c.Endpoints, c.Pinned),
		eager:        c.Eager,
		streams:      make(map[*stream]struct{}),
		writeRetries: resendQueue{ordered: c.Ordered},
		drained:      make(chan struct{}),
	}
}

const ephemeralWithJournal = "a client with a journal cannot write ephemeral keys, because its registration " +
	"outlives the process; use a second client without a journal"

// add queues a new call, or returns an error if the client cannot accept it.
func (e *engine) add(c *call) *Error {
	switch {
	case e.closing:
		return c.fail(codeClosed, NotApplied, "")
	case e.stopped != nil:
		return c.fail(e.stopped.Code, NotApplied, e.stopped.Message)
	case e.recorder != nil && c.mayWriteEphemeral():
		return c.fail(convert.Code(kvoncev1.Code_INVALID_ARGUMENT), NotApplied, ephemeralWithJournal)
	case e.writes.Len()+e.others.Len() >= MaxWaiting:
		return c.fail(codeTooManyWaiting, NotApplied, fmt.Sprintf("%d calls are already queued; retry later", MaxWaiting))
	}
	if e.open == 0 { // No call has shown that the last outage still lasts.
		e.outage = outage{}
	}
	e.open++
	c.dials = e.dials
	c.enqueue(e.sendQueueOf(c))
	return nil
}

// mayWriteEphemeral reports whether a write puts an ephemeral key, whether or not its condition
// holds.
func (c *call) mayWriteEphemeral() bool {
	return c.kind == kindWrite && (wroteEphemeral(c.command, true) || wroteEphemeral(c.command, false))
}

// sendQueueOf returns the queue in which a call waits for its first attempt.
func (e *engine) sendQueueOf(c *call) *sendQueue {
	if c.kind == kindWrite {
		return &e.writes
	}
	return &e.others
}

func (c *call) enqueue(q *sendQueue) {
	c.waitList = q
	c.element = q.PushBack(c)
}

// dequeue removes a call from whichever queue it is in.
func (e *engine) dequeue(c *call) {
	if c.element != nil {
		c.waitList.remove(c)
	}
	e.resendQueueOf(c).remove(c)
}

// resendQueueOf returns the queue in which a call waits for its later attempts.
func (e *engine) resendQueueOf(c *call) *resendQueue {
	if c.kind == kindWrite {
		return &e.writeRetries
	}
	return &e.otherRetries
}

// needsConnection reports whether the client has work that requires a connection.
func (e *engine) needsConnection() bool {
	if e.journalErr != nil {
		return false
	}
	// Writes are not counted here, because they imply that the client has or needs an identity.
	hasOtherCalls := e.others.Len() > 0 || e.otherRetries.Len() > 0
	return e.id != nil || e.needsIdentity() || e.verifyCluster || hasOtherCalls
}

func (e *engine) needsIdentity() bool {
	return e.id == nil && (e.registering != nil || e.writes.Len() > 0 || e.eager)
}

// finish completes a call with a response or an error. storedBytes is passed to window.resolve.
func (e *engine) finish(c *call, r *kvoncev1.Response, err *Error, storedBytes int) {
	e.dequeue(c)
	c.finished = true
	c.response = r
	c.err = err
	if c.seq != 0 {
		// Calls that Close fails stay unresolved in the journal, for the next process to resolve.
		if c.identity == e.id && !e.deregistering {
			e.recorder.resolved(c)
		}
		c.identity.window.resolve(c.seq, storedBytes)
	}
	close(c.done)
	e.releaseDisowned(c)
	if c.abandoned {
		e.abandoned--
		e.lateResponses.add(c)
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
	if e.id != nil && e.id.spent() && !e.deregistering {
		e.config.Log.Warn("client registration is no longer valid; the next write registers a new client", "client", e.id.id)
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
// requested. A call from a retired stream needs no backoff, because it goes to a new stream.
func (e *engine) retryWithBackoff(c *call, s *stream, now time.Time) {
	due := time.Time{}
	if s == nil || !s.retired {
		due = now.Add(e.retryDelays(now).Delay(c.backoffs))
		c.backoffs++
	}
	if after := c.rejection.GetRetryAfterMs(); after > 0 {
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
		e.resendQueueOf(c).add(c, due)
	case c.attempts.inFlight > 0:
		// The response to that attempt, or its loss, ends the call.
	case c.kind == kindRead || c.attempts.noEffect():
		e.finish(c, nil, c.fail(codeJournalFailed, NotApplied, e.journalErr.Error()), 0)
	default:
		e.finish(c, nil, c.fail(codeJournalFailed, Unknown, e.journalErr.Error()), keepResponse)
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
	case c.rejection != nil:
		return e.rejectionError(c, c.rejection)
	case e.registrationRejected(c):
		err := e.rejectionError(c, e.registering.rejection)
		err.Message = "registration: " + err.Message
		return err
	case e.stream == nil && e.connErr == nil:
		addrs := strings.Join(slices.Concat(e.endpoints.configured, e.endpoints.learned), ", ")
		return c.fail(consume.CodeUnavailable, NotApplied, "no connection to "+addrs+e.routeSuffix())
	case e.stream == nil && errors.Is(e.connErr, errWrongCluster):
		return c.fail(convert.Code(kvoncev1.Code_WRONG_CLUSTER), NotApplied, e.connErr.Error())
	case e.stream == nil:
		reason := describeConnError(e.connErr.Error())
		return c.fail(consume.CodeUnavailable, NotApplied, "no connection: "+reason+e.routeSuffix())
	case c.kind == kindWrite && !e.outage.nextWrite.IsZero():
		return c.fail(consume.CodeUnavailable, NotApplied, "no node can reach a leader")
	case e.id != nil && c.kind == kindWrite && !e.hasCapacity():
		return c.fail(codeWindowFull, NotApplied, "too many earlier requests are unresolved")
	case e.stream.loadOf(c).overloaded:
		return c.fail(consume.CodeNotSent, NotApplied, "the cluster responds too slowly for this rate of calls; send fewer")
	}
	return c.fail(consume.CodeNotSent, NotApplied, "")
}

// registrationRejected reports whether a write is waiting because reachable nodes rejected the
// client's registration.
func (e *engine) registrationRejected(c *call) bool {
	awaitsRegistration := c.kind == kindWrite && e.id == nil && e.registering != nil
	connectionFailed := e.stream == nil && e.connErr != nil
	return awaitsRegistration && e.registering.rejection != nil && !connectionFailed
}

// noResponseError returns the error for a call that may or may not have run. If a retry of the call
// was denied or is not supported, the error message mentions that.
func (c *call) noResponseError(message string) *Error {
	if isAuthFailure(c.rejection.GetCode()) {
		message += "; the retry was denied: " + c.rejection.GetMessage()
	}
	if c.unsupported != nil {
		message += "; the retry needs an upgrade of the cluster: " + c.unsupported.GetMessage()
	}
	return c.fail(codeUnanswered, Unknown, message)
}

// rejectionError returns the error for a call whose attempts were all rejected. Where applicable,
// the message adds that no leader is known, or that the leader's advertised address is unreachable
// from this machine.
func (e *engine) rejectionError(c *call, r *kvoncev1.Response) *Error {
	err := convert.Error(c.op, "", r, NotApplied)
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
	limit := e.config.MaxUnresolved
	tooManyAbandoned := limit != 0 && e.abandoned >= limit
	return e.id.window.hasCapacity() && !tooManyAbandoned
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
	e.writes.insertReissued(c)

	// Under the next registration, the attempts start again.
	c.attempts = attemptTracker{}
	c.rejection = nil
	c.backoffs = 0
	c.salt = newSalt()
	c.reissues++

	e.recorder.resolved(c)
	c.identity.window.resolve(c.seq, 0)
	e.updateLifecycle()
}

// insertReissued queues a write behind the reissued writes that preceded it under its registration,
// and ahead of all others. A reissued write keeps its old identity and sequence number until it is
// sent again.
func (q *sendQueue) insertReissued(c *call) {
	successor := q.Front()
	for successor != nil {
		other := callAt(successor)
		if other.identity != c.identity || other.seq > c.seq {
			break
		}
		successor = successor.Next()
	}
	q.passed = nil // The order has changed, so the calls that keep their turn must be found again.
	c.waitList = q
	if successor == nil {
		c.element = q.PushBack(c)
	} else {
		c.element = q.InsertBefore(c, successor)
	}
}

const clusterGone = "the request was sent to a cluster that has since been replaced"

// dropIdentity discards a registration whose cluster is permanently unreachable. Writes that were
// sent and not rejected fail with outcome Unknown.
func (e *engine) dropIdentity() {
	id := e.id
	if id == nil {
		return
	}
	id.ended = true
	id.clusterLost = true
	e.config.Log.Warn("all endpoints belong to another cluster; dropping the client registration", "client", id.id)
	e.releaseUnapplied()
	for _, c := range slices.Clone(e.writeRetries.calls) {
		e.finish(c, nil, c.fail(convert.Code(kvoncev1.Code_WRONG_CLUSTER), Unknown, clusterGone), keepResponse)
	}
	e.updateLifecycle()
}

// registered installs the identity from a successful registration. The caller must retire the
// current stream, because that stream's handshake had no client ID.
func (e *engine) registered(c *call, r *kvoncev1.Registered) {
	e.id = newIdentity(c.secret, r)
	e.id.resumed = e.secret != nil
	e.secret = nil
	e.id.confirmed = c.sent
	e.recorder.record(journal.Registered(r))
	e.clusterID = r.GetIncarnation()
	e.registering = nil
	e.eager = false
	e.nextKeepalive = e.lastEntry.Add(e.keepaliveInterval())
	e.config.Log.Debug("registered", "client", e.id.id, "name", e.config.Name)
}

// keepaliveInterval returns how long the client may go without a log entry before it sends a
// keepalive. An owner of locks or ephemeral keys renews sooner, to leave more of its TTL for a
// failover.
func (e *engine) keepaliveInterval() time.Duration {
	if e.id.lifetime != nil {
		return e.id.ttl() / 6
	}
	return e.id.ttl() / 3
}

// responseCache retains responses for UnknownError.Wait, oldest first.
type responseCache struct {
	// calls holds finished calls that still have their response. bytes is the sum of their
	// storedBytes. They stay within MaxKeptAnswers and MaxKeptBytes.
	calls []*call
	bytes int
}

func (rc *responseCache) add(c *call) {
	if c.response == nil {
		return
	}
	rc.calls = append(rc.calls, c)
	rc.bytes += c.storedBytes()
	for len(rc.calls) > MaxKeptAnswers || rc.bytes > MaxKeptBytes {
		rc.evictOldest()
	}
}

// evictOldest replaces the oldest response with an error that still reports the write as applied.
func (rc *responseCache) evictOldest() {
	oldest := rc.calls[0]
	rc.calls[0] = nil
	rc.calls = rc.calls[1:]
	rc.bytes -= oldest.storedBytes()

	oldest.err = convert.Error(oldest.op, oldest.node, oldest.response, Applied)
	oldest.err.Code = convert.Code(kvoncev1.Code_ANSWER_GONE)
	oldest.err.Message = "the response was evicted from the client's cache; call Wait sooner"
	oldest.response = nil
}
