package engine

import (
	"bytes"
	"errors"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var errOrdered = errors.New("was created with a different WithOrdered setting; open it with the original one")

// recorder buffers the engine's state changes until the next journal write. It does no I/O. A
// client without a journal has a nil recorder, which records nothing.
type recorder struct {
	changes []journal.Change
	// labeled holds the unresolved requests that have a label, by label.
	labeled map[string]*call
	// now is the latest cluster time seen in a response, in milliseconds.
	now uint64
	// probed is closed when the check of a resumed journal ends. It is nil if no check is pending.
	probed chan struct{}
}

func (r *recorder) record(c journal.Change) {
	if r != nil {
		r.changes = append(r.changes, c)
	}
}

// sent records a request that has been assigned a sequence number.
func (r *recorder) sent(c *call) {
	if r == nil {
		return
	}
	r.record(journal.Sent(c.label, &kvoncev1.Write{Sequence: c.seq, Salt: c.salt, Command: c.command}))
	if c.label != "" {
		r.labeled[c.label] = c
	}
}

// resolved records that a request is resolved. If the request ran, its response is recorded too.
func (r *recorder) resolved(c *call) {
	if r == nil {
		return
	}
	r.record(journal.Resolved(c.seq, c.label, c.decision, r.now))
	c.decision = nil
	if c.label != "" {
		delete(r.labeled, c.label)
	}
}

// endProbe wakes the calls that wait for the check of a resumed journal.
func (r *recorder) endProbe() {
	if r != nil && r.probed != nil {
		close(r.probed)
		r.probed = nil
	}
}

// take returns the buffered changes and clears the buffer.
func (r *recorder) take() []journal.Change {
	changes := r.changes
	r.changes = nil
	return changes
}

// restore loads the state from a journal. Each request that was in flight is cancelled under its
// original sequence number. If the request has already run, the cancellation returns its response.
// Otherwise the request will never run.
func (e *engine) restore(s *journal.State) error {
	e.recorder = &recorder{labeled: make(map[string]*call)}
	e.clusterID = s.ClusterID
	e.secret = s.Secret
	if s.Outdated != "" {
		e.stop(Code(s.Outdated), outdatedMessage)
	}
	if s.Registered == nil {
		return nil
	}
	if s.Registered.GetOrdered() != e.config.Ordered {
		return errOrdered
	}
	e.secret = nil
	e.eager = false
	e.id = newIdentity(s.Secret, s.Registered)
	e.id.resumed = true
	e.id.ended = e.fromOldCluster(e.id)
	e.id.window.restore(s)
	e.recorder.probed = make(chan struct{})
	for _, r := range s.Requests {
		e.restoreCall(r)
	}
	e.config.Log.Info("resuming client from journal", "client", e.id.id, "unresolved", len(s.Requests))
	return nil
}

func (e *engine) restoreCall(r journal.Request) {
	c := newCommand(kindWrite, Command{Op: "resume", Proto: r.Write.GetCommand()})
	c.label = r.Label
	c.salt = r.Write.GetSalt()
	c.identity = e.id
	c.seq = r.Write.GetSequence()
	c.attempts.lost = true // The previous process may have sent the request.
	e.orphan(c)
	e.writeRetries.add(c, time.Time{})
	if c.isProbe() {
		e.id.earlierProbe = c
	}
	if c.label != "" {
		e.recorder.labeled[c.label] = c
	}
}

// orphan adds a request that has no waiting caller and marks it for cancellation.
func (e *engine) orphan(c *call) {
	c.cancelling = true
	c.abandoned = true
	e.open++
	e.abandoned++
}

// restore rebuilds the window from a journal. Every used sequence number is resolved, unless the
// journal lists it as unresolved.
func (w *window) restore(s *journal.State) {
	w.first = s.Next
	if len(s.Requests) > 0 {
		w.first = s.Requests[0].Write.GetSequence()
	}
	for w.next() < s.Next {
		w.assign()
	}
	for seq := w.first; seq < s.Next; seq++ {
		if !slices.ContainsFunc(s.Requests, func(r journal.Request) bool { return r.Write.GetSequence() == seq }) {
			w.resolve(seq, keepResponse)
		}
	}
}

// probe checks whether the journal is outdated by cancelling the next sequence number. If that
// number has already been used, the journal is an old copy that lacks later requests. No new write
// is sent, under this registration or the next, until the probe finishes.
func (f *frame) probe() {
	id := f.engine.id
	// An earlier process's probe may have taken the only sequence number that exposes the copy.
	awaitsEarlierProbe := id.earlierProbe != nil && !id.earlierProbe.finished
	// Close no longer waits once the last call has finished, and would report a new probe as
	// unresolved.
	tooLate := f.engine.deregistering || (f.engine.closing && f.engine.open == 0)
	if id.probe != nil || awaitsEarlierProbe || tooLate {
		return
	}
	if !id.window.hasCapacity() || !f.hasCapacity(frameOverhead) {
		return
	}
	emptyTxn := &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: &kvoncev1.Txn{}}}
	id.probe = newCommand(kindWrite, Command{Op: "resume", Proto: emptyTxn})
	copy(id.probe.salt, probeSaltPrefix)
	f.engine.orphan(id.probe)
	f.assignAndSend(id.probe)
}

// probeSaltPrefix lets the next process recognize a probe in the journal. The rest of the salt stays
// random, so that two copies of a journal send different probes.
var probeSaltPrefix = []byte("(probe) ")

func (c *call) isProbe() bool { return bytes.HasPrefix(c.salt, probeSaltPrefix) }

const outdatedMessage = "the journal is an outdated copy that lacks later requests; " +
	"check which were applied, then remove it; a new journal repeats every label"

// recordResponse saves the final response of a command that may have run, so that it can be written
// to the journal. It stops the client if the response shows that the journal is outdated. Otherwise
// the client could register again and repeat commands whose completion is recorded only in the
// missing part of the journal.
func (e *engine) recordResponse(c *call, class responseClass, r *kvoncev1.Response) {
	e.recorder.now = max(e.recorder.now, r.GetClusterTimeMs())
	neverRuns := class == expired || r.GetCode() == kvoncev1.Code_CANCELLED
	isDecided := class.final() && !neverRuns
	staysUnknown := class == nonRetryable && !c.attempts.noEffect()
	if isDecided || staysUnknown {
		c.decision = r
	}
	if c == c.identity.probe && (class.final() || class == nonRetryable) {
		c.identity.resumed = false
		e.recorder.endProbe()
	}
	if code := outdatedBy(c, r); code != kvoncev1.Code_OK {
		e.recorder.record(journal.Outdated(code.String()))
		e.stop(convert.Code(code), outdatedMessage)
	}
}

// outdatedBy returns an error code if the response shows that the journal is outdated, and OK
// otherwise.
func outdatedBy(c *call, r *kvoncev1.Response) kvoncev1.Code {
	switch code := r.GetCode(); {
	case code == kvoncev1.Code_STALE_SEQUENCE || code == kvoncev1.Code_SEQUENCE_REUSED:
		return code
	case code == kvoncev1.Code_CLIENT_EXPIRED && r.GetOutcome() == kvoncev1.Outcome_UNKNOWN:
		return kvoncev1.Code_STALE_SEQUENCE // The client has already acknowledged this sequence number.
	case c.isProbe() && r.GetOutcome() == kvoncev1.Outcome_APPLIED:
		// The probe is only a cancellation, so the applied request must be a different one.
		return kvoncev1.Code_SEQUENCE_REUSED
	}
	return kvoncev1.Code_OK
}

// stop fails all unsent calls and makes the engine reject new ones with the given code.
func (e *engine) stop(code Code, message string) {
	if e.stopped == nil {
		e.stopped = &Error{Code: code, Message: message}
		e.config.Log.Error("client stopped", "code", code, "reason", message)
	}
	e.recorder.endProbe()
	e.failUnsent(code, message)
}

// journalFailed stops the client after a journal write error. The given frame was not sent, and no
// more frames will be sent.
func (e *engine) journalFailed(s *stream, frame []*kvoncev1.Request, err error, now time.Time) {
	e.journalErr = err
	e.stop(codeJournalFailed, err.Error())
	unsent := slices.Concat(e.writeRetries.calls, e.otherRetries.calls)
	for _, r := range frame {
		sent, ok := s.take(r.GetTag(), now)
		if ok && sent.call != nil && !sent.call.finished {
			sent.call.attempts.settle()
			unsent = append(unsent, sent.call)
		}
	}
	for _, c := range unsent {
		if c.finished {
			continue // A cancelled write can be both in the frame and in a queue.
		}
		e.dequeue(c)
		e.resend(c, time.Time{})
	}
}
