package fsm

import (
	"cmp"
	"math"
	"strconv"

	"github.com/kvonce/kvonce/inbox"
	"github.com/kvonce/kvonce/registry"
)

// evaluation runs one command tentatively, so that its effects can be kept or discarded. It
// implements registry.Command.
type evaluation struct {
	s              *State
	salt, command  []byte
	fingerprint    registry.Fingerprint
	hasFingerprint bool
	// The response of a successful command. It is nil for inbox calls, because their responses
	// alias the workspace.
	decoded *Answer

	// These fields determine the space for the response of a batch.
	client     *registry.OpenClient // nil for an unregistered command
	seq        uint64
	entrySpace uint64
}

// Fingerprint implements registry.Command.
func (e *evaluation) Fingerprint() registry.Fingerprint {
	if !e.hasFingerprint {
		e.fingerprint, e.hasFingerprint = FingerprintOf(e.salt, e.command), true
	}
	return e.fingerprint
}

// Evaluate implements registry.Command. If the command fails, its changes are rolled back before
// Evaluate returns. An inbox call that records a failure counts as applied.
func (e *evaluation) Evaluate() (registry.Outcome, []byte) {
	if isBatch(e.command) && e.s.Level() >= BatchLevel {
		return e.evaluateBatch()
	}
	a := e.s.evaluate(e.command)
	if a.Failure != NoFailure && a.Inbox == nil {
		e.Discard()
		return registry.NotApplied, e.s.encodeResponse(a)
	}
	if a.Inbox == nil {
		e.decoded = a
	}
	return registry.Applied, e.s.encodeResponse(a)
}

// encodeResponse returns the canonical encoding of a response. The returned slice has no spare
// capacity, because many responses are retained for a long time.
func (s *State) encodeResponse(a *Answer) []byte {
	s.scratch = a.append(s.scratch[:0])
	return clone(s.scratch)
}

// Keep implements registry.Command.
func (e *evaluation) Keep() {
	e.s.keys.keep(e.s.time, EventDelete)
	if e.s.oldSettings != nil {
		e.s.applyHTTPRetention()
	}
	e.s.oldSettings, e.s.oldAccess = nil, nil
	e.s.inbox.Commit(&e.s.message.Change)
	e.s.resetCall()
}

// Discard implements registry.Command.
func (e *evaluation) Discard() {
	e.s.keys.discard()
	if e.s.oldSettings != nil {
		e.s.settings, e.s.oldSettings = *e.s.oldSettings, nil
	}
	if e.s.oldAccess != nil {
		e.s.access, e.s.oldAccess = *e.s.oldAccess, nil
	}
	e.s.resetCall()
}

// evaluate runs a command. Its effects remain pending in the state until they are kept or
// discarded.
func (s *State) evaluate(command []byte) *Answer {
	c, err := s.decode(command)
	limit := s.settings[MaxRequestBytes]
	tooLarge := uint64(len(command)) > limit
	switch {
	case err == nil && inbox.Kind(c.Kind).Valid():
		return s.inboxCall(&c, tooLarge)
	case err == nil && c.Kind == ImportItems: // A stored response can be larger than any request.
		return s.importItems(c.Calls)
	case tooLarge:
		return failed(CommandTooLarge, limit, "command")
	case err == errUnknownKind:
		return failed(UnknownCommand, 0, "command")
	case err != nil:
		return failed(InvalidCommand, 0, "command")
	}
	return s.run(&c)
}

// run runs a command that is not an inbox call and enforces the key space quota.
func (s *State) run(c *Command) *Answer {
	before := s.keys.keys.Size()
	return s.enforceKeySpaceQuota(before, s.dispatch(c))
}

// enforceKeySpaceQuota fails the command if it grew the key space beyond its quota. Otherwise it
// sets the revision of the response and returns it.
func (s *State) enforceKeySpaceQuota(sizeBefore uint64, a *Answer) *Answer {
	if a.Failure != NoFailure {
		return a
	}
	if limit, size := s.settings[KeySpaceBytes], s.keys.keys.Size(); size > limit && size > sizeBefore {
		return failed(KeySpaceFull, limit, "key space")
	}
	a.Revision = s.keys.revision
	if s.keys.needsRevision() {
		a.Revision++
	}
	return a
}

func (s *State) dispatch(c *Command) *Answer {
	switch c.Kind {
	case Transaction:
		return s.txn(&c.Txn, new(Answer))
	case SetSettings:
		return s.setSettings(c.Changes)
	case SetAccess:
		return s.setAccess(c.Access)
	case ExpireClients, ResetClockMark:
		return s.runRemedy(c)
	}
	a := &struct { // allocate the response and its result together
		Answer
		only [1]OpResult
	}{}
	a.Succeeded, a.Ops = true, a.only[:]
	s.avoidQueueRevisions(c.Op)
	if f := s.op(&c.Op, &a.Ops[0]); f != nil {
		return f
	}
	return &a.Answer
}

func (s *State) setSettings(changes []Change) *Answer {
	for _, c := range changes {
		if c.Setting.minLevel() > atLevel(s.Level()) {
			return failed(InvalidSetting, 0, unknownSetting(c.Setting).Name)
		}
	}
	next, err := s.settings.withAt(s.Level(), changes)
	if err != nil {
		return failed(InvalidSetting, 0, err.Name) // the error text must not become replicated state
	}
	old := s.settings
	s.oldSettings, s.settings = &old, next
	return &Answer{Succeeded: true}
}

// txn runs a transaction. It fills in and returns a, which must be empty, or returns a new failure.
func (s *State) txn(t *Txn, a *Answer) *Answer {
	limit := s.settings[MaxTxnOps]
	if uint64(max(len(t.Compares), len(t.Then), len(t.Else))) > limit {
		return failed(TxnTooLarge, limit, "transaction")
	}
	a.Succeeded = true
	for i := range t.Compares {
		if f := s.checkKey(t.Compares[i].Key); f != nil {
			return f
		}
		holds, f := s.holds(&t.Compares[i])
		if f != nil {
			return f
		}
		a.Succeeded = a.Succeeded && holds
	}
	ops := t.Then
	if !a.Succeeded {
		ops = t.Else
	}
	s.avoidQueueRevisions(ops...)
	return s.ops(ops, a)
}

// ops runs the operations of a transaction. Once they have read more than the maximum response
// size, data from further reads is dropped. The remaining operations still run, because if one of
// them fails, that failure is reported instead of the oversized response.
func (s *State) ops(ops []Op, a *Answer) *Answer {
	limits := s.settings.limits()
	maxBytes, readBytes := max(limits.MaxAnswer(), s.settings[InboxResultBytes]), uint64(0)
	a.Ops = append(a.Ops, make([]OpResult, len(ops))...)
	for i := range ops {
		if f := s.op(&ops[i], &a.Ops[i]); f != nil {
			return f
		}
		read := a.Ops[i].Keys
		if readBytes > maxBytes {
			a.Ops[i].Keys = nil
		}
		for _, kv := range read {
			size := uint64(len(kv.Key) + len(kv.Value))
			readBytes, s.valueBytes = readBytes+size, s.valueBytes+size
		}
	}
	return a
}

// holds reports whether a comparison is true, or returns a failure if it cannot be evaluated.
func (s *State) holds(c *Compare) (bool, *Answer) {
	r := s.keys.get(string(c.Key), s.time)
	if c.Target != TargetInteger {
		return c.holds(&r), nil
	}
	n, f := r.number()
	return c.Relation.holds(cmp.Compare(n, c.Integer)), f
}

// holds reports whether the comparison is true for r. It handles every target except TargetInteger.
func (c *Compare) holds(r *record) bool {
	switch c.Target {
	case TargetValue:
		return r.exists() && c.Relation.holds(cmp.Compare(r.value, string(c.Value))) || !r.exists() && c.Relation == NotEqual
	case TargetVersion:
		return c.Relation.holds(cmp.Compare(r.version, c.Number))
	case TargetModRevision:
		return c.Relation.holds(cmp.Compare(r.mod, c.Number))
	case TargetCreateRevision:
		return c.Relation.holds(cmp.Compare(r.create, c.Number))
	case TargetExists:
		return (r.exists() == (c.Number == 1)) == (c.Relation == Equal)
	}
	return false
}

func (r Relation) holds(order int) bool {
	switch r {
	case Equal:
		return order == 0
	case NotEqual:
		return order != 0
	case Less:
		return order < 0
	case Greater:
		return order > 0
	}
	return false
}

func (s *State) checkKey(key []byte) *Answer {
	if len(key) == 0 {
		return failed(KeyEmpty, 0, "key")
	}
	if limit := s.settings[MaxKeyBytes]; uint64(len(key)) > limit {
		return failed(KeyTooLong, limit, "key")
	}
	return nil
}

// op runs one operation. It returns nil on success. On failure, the caller must discard the changes
// made so far.
func (s *State) op(o *Op, out *OpResult) *Answer {
	switch o.Kind {
	case DeleteRange:
		out.Deleted = s.keys.removeRange(string(o.Key), string(o.End), s.time)
		return nil
	case ReadRange:
		s.readRange(o, out)
		return nil
	}
	if f := s.checkKey(o.Key); f != nil {
		return f
	}
	key := string(o.Key)
	old := s.keys.get(key, s.time)
	switch o.Kind {
	case Put:
		return s.put(o, key, &old, out)
	case PutEphemeral:
		out.setPrevious(o.Previous, &old, s.time)
		return s.putEphemeral(key, &old, o.Value)
	case PutKeepTTL:
		return s.putKeepTTL(o, key, &old, out)
	case Refresh:
		return s.refresh(o, &old, out)
	case JoinLock, TryLock:
		return s.joinLock(o, out)
	case CheckLock:
		return s.checkLock(string(o.Key)) // passing key would move it to the heap for every operation
	case Delete:
		if old.exists() {
			out.Deleted = 1
			out.setPrevious(o.Previous, &old, s.time)
			s.keys.remove(key)
		}
	case Increment, IncrementWithMin:
		return s.increment(o, key, &old, out)
	case Append:
		return s.append(o, key, &old, out)
	case Get:
		out.setPrevious(true, &old, s.time)
	}
	return nil
}

func (out *OpResult) setPrevious(wanted bool, old *record, now uint64) {
	if wanted && old.exists() {
		out.Keys = []KeyValue{old.keyValue(now)}
	}
}

func (s *State) put(o *Op, key string, old *record, out *OpResult) *Answer {
	var deadline uint64
	if o.TTL > MaxKeyTTL {
		return failed(InvalidCommand, MaxKeyTTL, "ttl_ms")
	} else if o.TTL > 0 {
		deadline = s.time + o.TTL
	}
	if s.keepsOwner(old) {
		if o.TTL > 0 {
			return failed(InvalidCommand, 0, DetailQueueKeyTTL)
		}
		deadline = old.deadline
	}
	out.setPrevious(o.Previous, old, s.time)
	return s.write(key, old, o.Value, deadline)
}

func (s *State) increment(o *Op, key string, old *record, out *OpResult) *Answer {
	n, f := old.number()
	if f != nil {
		return f
	}
	if o.Delta > 0 && n > math.MaxInt64-o.Delta || o.Delta < 0 && n < math.MinInt64-o.Delta {
		return failed(Overflow, 0, "value")
	}
	out.Number = n + o.Delta
	if o.Kind == IncrementWithMin && out.Number < o.Min {
		return failed(BelowMin, 0, "value")
	}
	return s.write(key, old, strconv.AppendInt(make([]byte, 0, 20), out.Number, 10), old.deadline)
}

// number parses the value as an integer, or returns a NotANumber failure. A missing key counts as
// 0.
func (r *record) number() (int64, *Answer) {
	if !r.exists() {
		return 0, nil
	}
	n, ok := parseDecimal(r.value)
	if !ok {
		return 0, failed(NotANumber, 0, "value")
	}
	return n, nil
}

// parseDecimal parses an integer in exactly the format that an increment writes: no plus sign and
// no leading zeros.
func parseDecimal(s string) (int64, bool) {
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil {
		return 0, false
	}
	var canonical [20]byte
	return n, string(strconv.AppendInt(canonical[:0], n, 10)) == s
}

func (s *State) append(o *Op, key string, old *record, out *OpResult) *Answer {
	value := append(append(make([]byte, 0, len(old.value)+len(o.Value)), old.value...), o.Value...)
	out.Length = uint64(len(value))
	return s.write(key, old, value, old.deadline)
}

// write stores a new record for key, replacing the old record.
func (s *State) write(key string, old *record, value []byte, deadline uint64) *Answer {
	s.valueBytes += uint64(len(value))
	if limit := s.settings[MaxValueBytes]; uint64(len(value)) > limit {
		return failed(ValueTooLarge, limit, "value")
	}
	next := s.keys.revision + 1
	r := record{key: key, create: next, mod: next, version: old.version + 1, deadline: deadline}
	if old.exists() {
		r.create = old.create
	}
	s.keys.set(&r, value)
	return nil
}

func (s *State) readRange(o *Op, out *OpResult) {
	out.Page = true
	out.Keys, out.More = s.page(s.keys.ascending(string(o.Key), string(o.End)), o.Limit, o.KeysOnly)
}
