package sqlinbox

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"database/sql"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/label"
	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// States of a row in the messages table.
const (
	statePending   = "pending" // other transactions see it only if it was committed by mistake
	stateDone      = "done"
	stateStale     = "stale"
	stateDead      = "dead"
	stateReleased  = "released"  // readmitted by an operator
	stateDiscarded = "discarded" // rejects its own fingerprint, and accepts any other
)

// pinnedMs is the retention of an entity that never expires.
const pinnedMs int64 = 1 << 62

var (
	// errDuplicate ends an attempt that found its message done.
	errDuplicate = errors.New("the message is a duplicate")
	errEnded     = errors.New("the transaction ended or failed before the handler returned; " +
		"a handler must not commit, roll back, switch the schema or ignore an error of the database")
)

// record is one attempt's view of a message's row.
type record struct {
	message   *consume.Message
	id, token []byte
	result    []byte
	// stale is set if the attempt marked the message as stale, which must be committed.
	stale error
	// lastSequence is that of a stale message's entity.
	lastSequence uint64
	// canDeadLetter reports that a worker or Apply delivers the message.
	canDeadLetter bool
	// database is MySQL's current database at the time of the claim.
	database sql.NullString
}

func (x *Inbox) newRecord(m *consume.Message) *record {
	x.markHandling()
	return &record{message: m, id: x.rowID(m.Key), token: newToken()}
}

func newToken() []byte {
	token := make([]byte, 16)
	rand.Read(token)
	return token
}

// rowID returns the primary key for a message key or an entity. A hash compares byte for byte under
// every collation, and fits into every index.
func (x *Inbox) rowID(name string) []byte {
	input := make([]byte, 0, 8+len(x.consumer)+len(name))
	for _, part := range []string{x.consumer, name} {
		input = append(binary.BigEndian.AppendUint32(input, uint32(len(part))), part...)
	}
	sum := sha256.Sum256(input)
	return sum[:]
}

// process calls handle between the two statements that claim and finish the message's row. The
// changes must be kept if it returns nil, and rolled back otherwise. See also foundFinished.
func (s session) process(r *record, handle func() ([]byte, error)) (err error) {
	if err := s.claim(r); err != nil {
		return err
	}
	if err := s.advanceEntity(r); err != nil {
		return err
	}
	if r.stale != nil {
		return s.finish(r, stateStale)
	}
	if r.result, err = handle(); err != nil {
		if unsupported, ok := errors.AsType[sqldb.UnsupportedError](err); ok {
			return misconfigured("%v", unsupported)
		}
		return handlerFailed(err)
	}
	if err := checkResultSize(r.result); err != nil {
		return err
	}
	return s.finish(r, stateDone)
}

func checkResultSize(result []byte) error {
	if len(result) <= MaxResultBytes {
		return nil
	}
	e := failure(codeResultTooLarge, "the result has %d bytes, but the limit is %d", len(result), MaxResultBytes)
	e.Limit = MaxResultBytes
	return e
}

func fingerprintOf(m *consume.Message) []byte {
	if len(m.Fingerprint) > 0 {
		return m.Fingerprint
	}
	sum := sha256.Sum256(m.Body)
	return sum[:]
}

func sequenceText(sequence uint64) string { return fmt.Sprintf("%020d", sequence) }

// claim returns nil if the message's row is now pending with this attempt's token. It waits for a
// concurrent attempt to end.
func (s session) claim(r *record) error {
	fingerprint := fingerprintOf(r.message)
	var token, recorded, result []byte
	var state string
	args := []any{r.id, []byte(s.consumer), []byte(r.message.Key), fingerprint, r.token, s.retention.Milliseconds()}
	columns := []any{&token, &state, &recorded, &result}
	if s.dialect == MySQL {
		columns = append(columns, &r.database)
	}
	if err := s.upsert("claim", args, columns...); err != nil || bytes.Equal(token, r.token) {
		return err
	}
	var found error
	switch {
	case state == stateDiscarded && !bytes.Equal(recorded, fingerprint):
		return s.reclaim(r, token)
	case state == stateDiscarded:
		found = failure(codeDead, "an operator has discarded the message; a correction needs another fingerprint")
	case !sameMessage(recorded, fingerprint):
		found = failure(codeConflict, "a different message has the same key")
	case state == stateReleased:
		return s.reclaim(r, token)
	case state == stateDone:
		r.result, found = result, errDuplicate
	case state == stateStale:
		found = staleError()
	case state == stateDead:
		found = failure(codeDead, "the message was rejected permanently: %s", result)
	default:
		e := failure(codeUncertain, "a handler committed before it finished, so the message may be partly applied")
		e.Outcome, found = consume.Unknown, e
	}
	return cmp.Or(s.confirm(r, token, found), found)
}

// sameMessage compares two fingerprints. An imported key has an empty one, which matches all others.
func sameMessage(a, b []byte) bool { return len(a) == 0 || len(b) == 0 || bytes.Equal(a, b) }

// confirm makes the transaction's commit wait for replication. On PostgreSQL the claim does that.
func (s session) confirm(r *record, token []byte, found error) error {
	if s.dialect != MySQL {
		return nil
	}
	_, err := s.exec("confirm", newToken(), r.id)
	if err == nil && found != errDuplicate && codeOf(found) != codeStale {
		_, err = s.exec("confirm", token, r.id) // reclaim needs the token if the row is readmitted.
	}
	return err
}

// foundFinished reports whether a claim found a row that lets its message be acknowledged or
// dead-lettered. The transaction must then be committed although it has nothing to save: that row may
// come from a commit that no standby has received, and only a later commit waits until one has.
func foundFinished(err error) bool {
	return err == errDuplicate || (!isUnsetSequence(err) &&
		slices.Contains([]consume.Code{codeStale, codeConflict, codeDead, codeUncertain}, codeOf(err)))
}

// reclaim takes over a readmitted or discarded row. An uncertain attempt may have advanced the
// entity, which must not make its own message stale.
func (s session) reclaim(r *record, previousToken []byte) error {
	_, err := s.exec("reclaim", fingerprintOf(r.message), r.token, s.retention.Milliseconds(), r.id)
	if err == nil && r.message.Entity != "" {
		_, err = s.exec("reclaim_entity", r.token, s.rowID(r.message.Entity), previousToken)
	}
	return err
}

// advanceEntity locks the message's entity, and either advances its sequence or sets r.stale.
func (s session) advanceEntity(r *record) error {
	m := r.message
	if m.Entity == "" {
		return nil
	}
	var token []byte
	var text string
	args := []any{s.rowID(m.Entity), []byte(s.consumer), []byte(m.Entity), sequenceText(m.Sequence),
		r.token, 2 * s.retention.Milliseconds()}
	if err := s.upsert("advance", args, &token, &text); err != nil || bytes.Equal(token, r.token) {
		return err
	}
	if err := r.markStale(text); err != nil {
		return err
	}
	s.logStale(r)
	return nil
}

// markStale sets r.stale for a message that did not advance its entity, or returns the reason to roll
// back its claim.
func (r *record) markStale(lastSequence string) error {
	r.lastSequence, _ = strconv.ParseUint(lastSequence, 10, 64)
	// The message probably lacks a sequence. Dead-letter it without a row, so that a replay can
	// apply it.
	if r.lastSequence == 0 && r.canDeadLetter {
		return consume.NewUnsetSequenceError()
	}
	r.stale = staleError()
	return nil
}

func (x *Inbox) logStale(r *record) {
	m := r.message
	log := x.logger.With("consumer", x.consumer, "key", label.Text(m.Key), "correlation", label.Text(m.CorrelationID),
		"entity", m.Entity, "sequence", m.Sequence)
	if r.lastSequence == m.Sequence || m.Sequence == 0 {
		log.Warn("dropped a stale message: its sequence is 0 or was already applied; increase it for every message")
	} else {
		x.staleLog.Log(log, "dropped a stale message: its sequence is not above the last one applied for its entity",
			"none if newer messages replace older ones; otherwise reconcile the stale keys "+
				"(docs/concepts/message-keys.md)")
	}
}

// pinEntity keeps an entity's row forever, because its message does not expire and must still be
// stale if it is readmitted after a later one. The empty sequence is below all others, and
// advancing an entity never shortens its retention.
func (s session) pinEntity(m *consume.Message) error {
	if m.Entity == "" {
		return nil
	}
	args := []any{s.rowID(m.Entity), []byte(s.consumer), []byte(m.Entity), "", newToken(), pinnedMs}
	return s.upsert("advance", args, new([]byte), new(string))
}

func isUnsetSequence(err error) bool {
	return codeOf(err) == codeStale && errors.Is(err, consume.ErrInvalid)
}

func staleError() error {
	return failure(codeStale, "a message with the same or a higher sequence was already applied for this entity")
}

func (s session) finish(r *record, state string) error {
	rows, err := s.exec("finish", state, r.result, r.id, r.token)
	return checkFinished(rows == 1, err)
}

// checkFinished explains the result of a statement that finishes claimed rows. It does not find them
// if the handler has lost the transaction in which they were claimed.
func checkFinished(found bool, err error) error {
	if (err == nil && !found) || errors.Is(err, sql.ErrTxDone) {
		e := handlerFailed(errEnded)
		e.Outcome = consume.Unknown
		return e
	}
	if err != nil && sqldb.ErrorText(err) == "SQLSTATE 25P02" { // PostgreSQL has aborted the transaction.
		return handlerFailed(errEnded)
	}
	return err
}

// conclude converts the error of a transaction or savepoint that ran process into the caller's.
func (r *record) conclude(err error) (duplicate bool, _ error) {
	switch {
	case errors.Is(err, errDuplicate):
		return true, nil
	case err == nil:
		return false, r.stale
	}
	return false, err
}
