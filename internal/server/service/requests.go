package service

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/audit"
	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// errTooOld means that a serializable read cannot satisfy the requested maximum age.
var errTooOld = errors.New("this node's state is older than the requested maximum age, " +
	"or its age is unknown; use a linearizable read, which also refreshes the age")

// requestHandler executes client requests against a replica.
type requestHandler struct {
	replica *replica.Replica
	remotes Remotes
	log     *slog.Logger // may be nil
	audit   *audit.Log   // nil if audit logging is disabled
	// replayed counts the retries that got a stored response.
	replayed atomic.Uint64
	// duplicates counts the responses that were replayed or that reported a duplicate message. A
	// response in both categories is counted once.
	duplicates atomic.Uint64
	// leaderless holds the reason why this node does not know of a leader. It is nil or empty if
	// the reason is unknown.
	leaderless  atomic.Pointer[string]
	unreachable atomic.Pointer[unreachableLeader]
	// delivered counts inbox results by status.
	delivered     deliveryCounters
	consumerCalls consumerCalls
	backlogs      backlogCache
	latency       *latencyHistogram
	tracer        trace.Tracer // nil if tracing is disabled
	keepsTLS      bool         // see Identity.KeepsTLS
	budgets       *budget.Node
	leaderLink    leaderLink
	results       resultWindows
	sharedFrames  sharedFrames
	removing      atomic.Bool // see admitExclusively
	disks         *health.DiskMonitor
	usage         *health.UsageMonitor
}

// Do starts handling one request. It calls the reply function exactly once.
func (q *requestHandler) Do(c transport.Caller, r *kvoncev1.Request, reply func(*kvoncev1.Response)) {
	method := methodOf(r)
	reply = q.traced(method, &r.Trace, q.timed(method, q.audited(c.Claim, r, reply)))
	reply, err := q.takeShare(c.Claim, r, reply)
	if err != nil {
		reply(q.rejection(err))
		return
	}
	switch k := r.GetKind().(type) {
	case *kvoncev1.Request_Write:
		err = q.write(c, r, reply)
	case *kvoncev1.Request_Cancel:
		err = q.cancel(c, k.Cancel, reply)
	case *kvoncev1.Request_Touch:
		err = q.touch(c, k.Touch.GetProgress(), reply)
	case *kvoncev1.Request_Register:
		err = q.register(c, k.Register, reply)
	case *kvoncev1.Request_Close:
		err = q.closeClient(c, k.Close, reply)
	case *kvoncev1.Request_Unregistered:
		err = q.unregistered(c, r, reply)
	case *kvoncev1.Request_Read:
		err = q.read(c.Claim, k.Read, reply)
	default:
		err = invalid("request", "is missing or of an unknown kind")
	}
	if err != nil {
		reply(q.rejection(err))
	}
}

// queuedAs returns the identity under which a caller takes turns in the proposer.
func (q *requestHandler) queuedAs(c transport.Caller) replica.Caller {
	caller := replica.Caller{Client: c.ClientID, Secret: c.Verifier, Session: c.Session, Address: c.Claim.Address}
	view := q.replica.View()
	if u, ok := view.Access().Who(c.Claim, view.Time()); ok {
		caller.User = u.Name
	}
	return caller
}

// proposalFor returns a proposal with the fields that determine a command's turn and pace.
func (q *requestHandler) proposalFor(caller transport.Caller, c *fsm.Command) replica.Proposal {
	view := q.replica.View()
	return replica.Proposal{
		Caller: q.queuedAs(caller), Messages: len(c.Calls),
		Cost: replica.CostOf(c, view), MayWait: replica.MayWait(c), Lease: replica.LeaseOf(c, view),
	}
}

// rejection builds the response for a request that failed without a result from the state machine.
// It adds a leader hint if the outcome is REFUSED.
func (q *requestHandler) rejection(err error) *kvoncev1.Response {
	leader := q.replica.Leader()
	if leader == nil && errors.Is(err, replica.ErrNotLeader) {
		err = replica.ErrNotReady // there is no leader to redirect the client to
	}
	out := responseToError(err)
	if out.Outcome == kvoncev1.Outcome_REFUSED {
		out.Leader = leader
	}
	if v := q.replica.View(); v.Born() {
		out.ClusterTimeMs = v.Time()
	}
	return out
}

// onResult returns the callback for a proposal. The callback converts the result to a response,
// updates the counters and calls reply.
func (q *requestHandler) onResult(claim access.Claim, reply func(*kvoncev1.Response)) func(fsm.Result, error) {
	return func(r fsm.Result, err error) {
		if err != nil {
			reply(q.rejection(err))
			return
		}
		if r.Replayed {
			q.replayed.Add(1)
		}
		if r.IsBatch() {
			reply(q.respondToBatch(claim, &r))
		} else {
			reply(q.respond(claim, &r))
		}
	}
}

// respond converts the result of one command, or of one message in a batch, and counts it.
func (q *requestHandler) respond(claim access.Claim, r *fsm.Result) *kvoncev1.Response {
	return q.respondInto(new(kvoncev1.Response), claim, r)
}

// respondInto overwrites out, so that a batch can reuse it.
func (q *requestHandler) respondInto(out *kvoncev1.Response, claim access.Claim, r *fsm.Result) *kvoncev1.Response {
	responseInto(out, r)
	q.addClusterLimits(out.GetCommand().GetInbox())
	if r.Replayed || isDuplicate(out.GetCommand().GetInbox().GetStatus()) {
		q.duplicates.Add(1)
	}
	q.withholdOps(claim, r, out.GetCommand())
	q.delivered.count(out, r.Time)
	return out
}

func (q *requestHandler) write(c transport.Caller, r *kvoncev1.Request, reply func(*kvoncev1.Response)) error {
	w := r.GetWrite()
	salt, err := saltOf(w.GetSalt())
	if err != nil {
		return err
	}
	progress, err := progressOf(w.GetProgress())
	if err != nil {
		return err
	}
	decoded, command, err := encodeCommand(w.GetCommand())
	if err != nil {
		return err
	}
	if q.replayStored(c, w.GetSequence(), salt, command, progress, reply) {
		return nil
	}
	recheck := q.reauthorization(c.Claim, command)
	reply, err = q.admitExclusively(c.Claim, &decoded, reply)
	if err != nil && !isDeniedBatch(&decoded, err) {
		return err
	}
	reply = q.consumerCalls.counting(&decoded, reply)
	p := q.proposalFor(c, &decoded)
	// Recompute the verifier, because the state that was read before the request was admitted may
	// have been stale.
	p.Client, p.Verifier, p.Size = c.ClientID, q.verifier(c), len(command)+64
	p.Request = &fsm.Request{Seq: w.GetSequence(), Progress: progress, Salt: salt, Command: command}
	p.Reply, p.Trace, p.Recheck = q.onResult(c.Claim, reply), r.GetTrace(), recheck
	if err != nil {
		q.rejectByCancelling(responseToError(err), p, reply)
	} else {
		q.proposeIfSpace(&decoded, p, reply)
	}
	return nil
}

// rejectByCancelling replaces a registered client's write by its cancellation, and then replies with
// the given rejection. A rejection outside the log could not be final, because another attempt may be
// in flight. The cancellation returns the stored response if the write has run, and otherwise ensures
// that it never does.
func (q *requestHandler) rejectByCancelling(out *kvoncev1.Response, p replica.Proposal, reply func(*kvoncev1.Response)) {
	r, otherwise := p.Request, p.Reply
	q.replica.Propose(replica.Proposal{
		Caller: p.Caller, Client: p.Client, Verifier: p.Verifier, Size: 128,
		Request: &fsm.Request{Seq: r.Seq, Progress: r.Progress, Cancel: true, Fingerprint: fsm.FingerprintOf(r.Salt, r.Command)},
		Reply: func(result fsm.Result, err error) {
			if err != nil || result.Code != registry.Cancelled || result.Replayed {
				otherwise(result, err)
				return
			}
			out.Outcome, out.Index, out.Term, out.ClusterTimeMs = kvoncev1.Outcome_NOT_APPLIED, result.Index, result.Term, result.Time
			reply(out)
		},
	})
}

// replayStored replies from the applied state if the response is already stored, and reports
// whether it replied. A stored response never changes, so any node can return it without going
// through the log. The retry shows that the client is alive, so the leader also proposes a
// keepalive.
func (q *requestHandler) replayStored(c transport.Caller, seq uint64, salt, command []byte, p registry.Progress, reply func(*kvoncev1.Response)) bool {
	client, v := c.ClientID, q.verifier(c)
	view := q.replica.View()
	d, ok := view.Registry().Stored(client, v, seq, func() registry.Fingerprint {
		return fsm.FingerprintOf(salt, command)
	})
	if !ok {
		return false
	}
	q.onResult(c.Claim, reply)(fsm.Result{Decision: d, Time: view.Time()}, nil)
	if q.replica.Leads() == nil {
		q.replica.Propose(replica.Proposal{
			Touch: &fsm.Touch{Client: client, Verifier: v, Progress: p}, Size: 64,
			Reply: func(fsm.Result, error) {},
		})
	}
	return true
}

func (q *requestHandler) cancel(c transport.Caller, m *kvoncev1.Cancel, reply func(*kvoncev1.Response)) error {
	salt, err := saltOf(m.GetSalt())
	if err != nil {
		return err
	}
	progress, err := progressOf(m.GetProgress())
	if err != nil {
		return err
	}
	_, command, err := encodeCommand(m.GetCommand()) // only its fingerprint goes into the log
	if err == nil {
		err = q.admitClient(c.Claim)
	}
	if err != nil {
		return err
	}
	q.replica.Propose(replica.Proposal{
		Caller: q.queuedAs(c), Client: c.ClientID, Verifier: q.verifier(c), Size: 128,
		Request: &fsm.Request{Seq: m.GetSequence(), Progress: progress, Cancel: true, Fingerprint: fsm.FingerprintOf(salt, command)},
		Reply:   q.onResult(c.Claim, reply),
	})
	return nil
}

func (q *requestHandler) touch(c transport.Caller, m *kvoncev1.Progress, reply func(*kvoncev1.Response)) error {
	progress, err := progressOf(m)
	if err == nil {
		err = q.admitClient(c.Claim)
	}
	if err != nil {
		return err
	}
	q.replica.Propose(replica.Proposal{
		Touch: &fsm.Touch{Client: c.ClientID, Verifier: q.verifier(c), Progress: progress}, Size: 64,
		Reply: q.onResult(c.Claim, reply),
	})
	return nil
}

func (q *requestHandler) register(c transport.Caller, m *kvoncev1.Register, reply func(*kvoncev1.Response)) error {
	reg, err := registrationOf(m)
	if err == nil {
		err = q.admitClient(c.Claim)
	}
	if err != nil {
		return err
	}
	q.replica.Propose(replica.Proposal{
		Caller: q.queuedAs(c), Item: registrationItem(q.replica.View(), c.Claim, reg), Size: 128,
		Reply: func(r fsm.Result, err error) { reply(q.registerResponse(r, err)) },
	})
	return nil
}

func (q *requestHandler) registerResponse(r fsm.Result, err error) *kvoncev1.Response {
	if err != nil {
		return q.rejection(err)
	}
	out := responseTo(&r)
	if r.Code == registry.Invalid { // The name has already been validated, so the TTL must be invalid.
		s := q.replica.View().Settings()
		out.Message = fmt.Sprintf("the TTL of a client, session or lock must be %d to %d ms "+
			"(settings client_ttl_min_ms and client_ttl_max_ms)",
			s[fsm.ClientTTLMin], s[fsm.ClientTTLMax])
	}
	if c := r.Client; c != nil {
		incarnation := q.replica.View().Incarnation()
		out.Result = &kvoncev1.Response_Registered{Registered: &kvoncev1.Registered{
			ClientId: c.ID, TtlMs: c.TTL, Window: c.Window, Ordered: c.Ordered, Incarnation: incarnation[:]}}
	}
	return out
}

func (q *requestHandler) closeClient(c transport.Caller, m *kvoncev1.Close, reply func(*kvoncev1.Response)) error {
	if err := q.admitClient(c.Claim); err != nil {
		return err
	}
	q.replica.Propose(replica.Proposal{
		Caller: q.queuedAs(c), // so that it follows the writes of its client
		Item: &fsm.Item{Kind: fsm.ItemClose, Close: fsm.Close{Client: c.ClientID, Verifier: q.verifier(c),
			First: m.GetFirstOutstanding(), Unresolved: m.GetUnresolved()}}, Size: 64,
		Reply: q.onResult(c.Claim, reply),
	})
	return nil
}

func (q *requestHandler) unregistered(c transport.Caller, r *kvoncev1.Request, reply func(*kvoncev1.Response)) error {
	command, err := commandOf(r.GetUnregistered())
	if err != nil {
		return err
	}
	if command.Kind == fsm.ResetClockMark {
		return q.resetClockMark(c, command, r.GetTrace(), reply)
	}
	view := q.replica.View()
	inheritHorizon(view, &command)
	dropUnsupportedHints(&command, view.Level())
	return q.proposeUnregistered(c, &command, r.GetTrace(), reply)
}

// proposeUnregistered proposes a command that has no registered client.
func (q *requestHandler) proposeUnregistered(
	caller transport.Caller, c *fsm.Command, trace []byte, reply func(*kvoncev1.Response),
) error {
	command, err := encodeWithinLimit(c)
	recheck := q.reauthorization(caller.Claim, command)
	if err == nil {
		reply, err = q.admitExclusively(caller.Claim, c, reply)
	}
	if err != nil {
		return err
	}
	reply = q.consumerCalls.counting(c, reply)
	p := q.proposalFor(caller, c)
	p.Item, p.Size = &fsm.Item{Kind: fsm.ItemUnregistered, Command: command}, len(command)+16
	p.Reply, p.Trace, p.Recheck = q.onResult(recipientOf(caller.Claim, c), reply), trace, recheck
	q.proposeIfSpace(c, p, reply)
	return nil
}

func (q *requestHandler) read(claim access.Claim, m *kvoncev1.Read, reply func(*kvoncev1.Response)) error {
	if m.GetConsistency() == kvoncev1.Consistency_SERIALIZABLE {
		q.replica.AfterCatchUp(func(err error) {
			if err == nil {
				err = q.readLocal(claim, m, reply)
			}
			if unknownToken(claim, err) {
				go q.readCaughtUp(claim, m, reply)
			} else if err != nil {
				reply(q.rejection(err))
			}
		})
		return nil
	}
	if isSmallRead(m) && q.replica.Leads() != nil {
		reply = q.askLeaderIfLate(claim, m, reply)
	}
	q.replica.Read(func(view *fsm.State, err error) {
		if err == nil && !view.Born() {
			err = replica.ErrNotReady
		}
		if err == nil {
			err = authorize(view, claim, needOfRead(m))
		}
		if err != nil {
			reply(q.rejection(err))
			return
		}
		q.respondToRead(view, claim, m, reply)
	})
	return nil
}

// readCaughtUp retries a serializable read once, after catching up with the leader.
func (q *requestHandler) readCaughtUp(claim access.Claim, m *kvoncev1.Read, reply func(*kvoncev1.Response)) {
	q.catchUp(context.Background())
	if err := q.readLocal(claim, m, reply); err != nil {
		reply(q.rejection(err))
	}
}

// readLocal serves a read from the local state and reports the state's age. It reads the age before
// it reads the state, so that the state is never older than the reported age.
func (q *requestHandler) readLocal(claim access.Claim, m *kvoncev1.Read, reply func(*kvoncev1.Response)) error {
	age, known := q.replica.Age()
	if limit := time.Duration(m.GetMaxAgeMs()) * time.Millisecond; limit > 0 && (!known || age > limit) {
		return errTooOld
	}
	view := q.replica.View()
	if !view.Born() {
		return replica.ErrNotReady
	}
	if err := authorize(view, claim, needOfRead(m)); err != nil {
		return err
	}
	q.respondToRead(view, claim, m, func(out *kvoncev1.Response) {
		if r := out.GetRead(); r != nil && known {
			r.AgeMs = new(uint64(age.Milliseconds()))
		}
		reply(out)
	})
	return nil
}

// respondToRead replies to a read without blocking. A read that may have to wait for the archive,
// or that examines many messages or locks, runs in its own goroutine.
func (q *requestHandler) respondToRead(view *fsm.State, claim access.Claim, m *kvoncev1.Read, reply func(*kvoncev1.Response)) {
	if m.GetClient() != nil || m.GetLocks() != nil {
		go func() { reply(inspectionResponse(view, claim, m)) }()
		return
	}
	i := m.GetInbox()
	bulk := i.GetExport() != nil || i.GetCheckImport() != nil
	if !bulk && i.GetMessage() == nil && i.GetMessages() == nil && i.GetStopped() == nil || view.Inbox().Extent().Len() == 0 {
		if !bulk && filterOf(i) == nil {
			reply(readResponse(view, m))
		} else {
			go func() { reply(readResponse(view, m)) }()
		}
		return
	}
	go func() {
		var out *kvoncev1.Response
		if err := q.replica.ReadArchive(view, func(view *fsm.State) error { out = readResponse(view, m); return nil }); err != nil {
			out = q.rejection(err)
		}
		reply(out)
	}()
}

func readResponse(view *fsm.State, m *kvoncev1.Read) *kvoncev1.Response {
	result := &kvoncev1.ReadResult{Revision: view.Revision()}
	switch k := m.GetKind().(type) {
	case *kvoncev1.Read_Get:
		if kv, ok := view.Read(k.Get.GetKey()); ok {
			result.Kvs = []*kvoncev1.KeyValue{keyValueTo(&kv)}
		}
	case *kvoncev1.Read_Range:
		kvs, more := view.ReadRange(k.Range.GetStart(), k.Range.GetEnd(), k.Range.GetLimit(), k.Range.GetKeysOnly())
		result.Kvs, result.More = keyValuesTo(kvs), more
	case *kvoncev1.Read_Access:
		result.Access = accessTo(view.Access(), view.Time())
	case *kvoncev1.Read_Inbox:
		var err error
		if result.Inbox, result.More, err = inboxView(view, k.Inbox); err != nil {
			return responseToError(err)
		}
	default:
		return responseToError(invalid("read", "is missing or of an unknown kind"))
	}
	return responseToRead(view, result)
}

func responseToRead(view *fsm.State, result *kvoncev1.ReadResult) *kvoncev1.Response {
	return &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED, Index: view.Index(), Term: view.Term(),
		ClusterTimeMs: view.Time(), Result: &kvoncev1.Response_Read{Read: result}}
}
