package fsm

import (
	"cmp"
	"math"
	"strconv"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/registry"
)

// evaluation runs one command tentatively, so that its effects can be kept or discarded. It
// implements registry.Command. If Evaluate reports that the command was applied, Keep or Discard
// must follow before the next command runs.
type evaluation struct {
	state         *State
	salt, command []byte
	// fingerprint is computed on first use, and is valid only if hasFingerprint is set.
	fingerprint    registry.Fingerprint
	hasFingerprint bool
	// The response of a successful command. It is nil for inbox calls, because their responses
	// alias the workspace.
	decoded *Response

	// These fields determine the space for the response of a batch.
	client     *registry.OpenClient // nil for an unregistered command
	seq        uint64               // the request's sequence number, if client is set
	entrySpace uint64               // what remains of the entry's response budget, in bytes
}

// Fingerprint implements registry.Command.
func (e *evaluation) Fingerprint() registry.Fingerprint {
	if !e.hasFingerprint {
		e.fingerprint = FingerprintOf(e.salt, e.command)
		e.hasFingerprint = true
	}
	return e.fingerprint
}

// Evaluate implements registry.Command. If the command fails, its changes are rolled back before
// Evaluate returns. An inbox call that records a failure counts as applied.
func (e *evaluation) Evaluate() (registry.Outcome, []byte) {
	s := e.state
	if isBatch(e.command) && s.Level() >= batchLevel {
		return e.evaluateBatch()
	}
	response := s.decodeAndRun(e.command)
	if response.Inbox != nil {
		return registry.Applied, s.encodeResponse(response)
	}
	if response.Failure != NoFailure {
		e.Discard()
		return registry.NotApplied, s.encodeResponse(response)
	}
	e.decoded = response
	return registry.Applied, s.encodeResponse(response)
}

// encodeResponse returns the canonical encoding of a response. The returned slice has no spare
// capacity, because many responses are retained for a long time.
func (s *State) encodeResponse(response *Response) []byte {
	s.scratch.encoding = response.append(s.scratch.encoding[:0])
	return clone(s.scratch.encoding)
}

// Keep implements registry.Command.
func (e *evaluation) Keep() {
	s := e.state
	s.keys.keep(s.time, EventDelete)
	settingsChanged := s.scratch.oldSettings != nil
	if settingsChanged {
		s.applyRetentionSettings()
	}
	s.scratch.oldSettings = nil
	s.scratch.oldAccess = nil
	s.inbox.Commit(&s.scratch.decision.Change)
	s.scratch.resetCall()
}

// Discard implements registry.Command.
func (e *evaluation) Discard() {
	s := e.state
	s.keys.discard()
	if s.scratch.oldSettings != nil {
		s.settings = *s.scratch.oldSettings
		s.scratch.oldSettings = nil
	}
	if s.scratch.oldAccess != nil {
		s.access = *s.scratch.oldAccess
		s.scratch.oldAccess = nil
	}
	s.scratch.resetCall()
}

// decodeAndRun runs a command. Its effects remain pending in the state until they are kept or
// discarded.
func (s *State) decodeAndRun(encoded []byte) *Response {
	command, err := s.decode(encoded)
	limit := s.settings[MaxRequestBytes]
	tooLarge := uint64(len(encoded)) > limit
	switch {
	case err == nil && inbox.Kind(command.Kind).Valid():
		return s.inboxCall(&command, tooLarge)
	case err == nil && command.Kind == ImportItems:
		// The size limit does not apply, because a stored response can be larger than any request.
		return s.importItems(command.Calls)
	case tooLarge:
		return failed(CommandTooLarge, limit, "command")
	case err == errUnknownKind:
		return failed(UnknownCommand, 0, "command")
	case err != nil:
		return failed(InvalidCommand, 0, "command")
	}
	return s.run(&command)
}

// run runs a command that is not an inbox call and enforces the key space quota.
func (s *State) run(command *Command) *Response {
	sizeBefore := s.keys.keys.Size()
	response := s.dispatch(command)
	return s.enforceKeySpaceQuota(sizeBefore, response)
}

// enforceKeySpaceQuota fails the command if it grew the key space beyond its quota. Otherwise it
// sets the revision of the response and returns it.
func (s *State) enforceKeySpaceQuota(sizeBefore uint64, response *Response) *Response {
	if response.Failure != NoFailure {
		return response
	}
	limit := s.settings[KeySpaceBytes]
	size := s.keys.keys.Size()
	grewBeyondQuota := size > limit && size > sizeBefore
	if grewBeyondQuota {
		return failed(KeySpaceFull, limit, "key space")
	}
	response.Revision = s.keys.revision
	if s.keys.needsRevision() {
		response.Revision++
	}
	return response
}

func (s *State) dispatch(command *Command) *Response {
	switch command.Kind {
	case Transaction:
		return s.txn(&command.Txn, new(Response))
	case SetSettings:
		return s.setSettings(command.Changes)
	case SetAccess:
		return s.setAccess(command.Access)
	case ExpireClients, ResetClockMark:
		return s.runRemedy(command)
	}
	return s.singleOp(&command.Op)
}

// singleOp runs an operation that is not part of a transaction.
func (s *State) singleOp(op *Op) *Response {
	// One allocation holds both the response and its only result.
	memory := new(struct {
		response Response
		results  [1]OpResult
	})
	response := &memory.response
	response.Succeeded = true
	response.Ops = memory.results[:]
	s.avoidQueueRevisions(*op)
	if failure := s.op(op, 0, &response.Ops[0]); failure != nil {
		return s.withKey(failure, op.Key)
	}
	return response
}

func (s *State) setSettings(changes []Change) *Response {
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
	s.scratch.oldSettings = &old
	s.settings = next
	return &Response{Succeeded: true}
}

// txn runs a transaction. It fills in and returns response, which must be empty, or returns a new
// failure.
func (s *State) txn(txn *Txn, response *Response) *Response {
	limit := s.settings[MaxTxnOps]
	longestList := max(len(txn.Compares), len(txn.Then), len(txn.Else))
	if uint64(longestList) > limit {
		return failed(TxnTooLarge, limit, "transaction")
	}
	succeeded, failure := s.allHold(txn.Compares)
	if failure != nil {
		return failure
	}
	response.Succeeded = succeeded
	ops := txn.Then
	if !succeeded {
		ops = txn.Else
	}
	s.avoidQueueRevisions(ops...)
	return s.ops(ops, response)
}

// allHold reports whether all comparisons are true. It continues after a false one, because a later
// comparison that cannot be evaluated still fails the transaction.
func (s *State) allHold(compares []Compare) (bool, *Response) {
	all := true
	for i := range compares {
		holds, failure := s.holds(&compares[i])
		if failure != nil {
			return false, s.withKey(failure, compares[i].Key)
		}
		all = all && holds
	}
	return all, nil
}

// ops runs the operations of a transaction. Once they have read more than the maximum response
// size, data from further reads is dropped. The remaining operations still run, because if one of
// them fails, that failure is reported instead of the oversized response.
func (s *State) ops(ops []Op, response *Response) *Response {
	limits := s.settings.limits()
	maxBytes := max(limits.MaxResponse(), s.settings[InboxResultBytes])
	var readBytes uint64
	response.Ops = append(response.Ops, make([]OpResult, len(ops))...)
	for i := range ops {
		result := &response.Ops[i]
		if failure := s.op(&ops[i], i, result); failure != nil {
			return s.withKey(failure, ops[i].Key)
		}
		size := result.dataBytes()
		if readBytes > maxBytes {
			result.Keys = nil
		}
		readBytes += size
		s.scratch.valueBytes += size
	}
	return response
}

// dataBytes returns the total size of the keys and values in the result.
func (o *OpResult) dataBytes() (size uint64) {
	for i := range o.Keys {
		size += uint64(len(o.Keys[i].Key) + len(o.Keys[i].Value))
	}
	return size
}

// holds reports whether a comparison is true, or returns a failure if it cannot be evaluated.
func (s *State) holds(compare *Compare) (bool, *Response) {
	if failure := s.checkKey(compare.Key); failure != nil {
		return false, failure
	}
	current := s.keys.get(string(compare.Key), s.time)
	if compare.Target != TargetInteger {
		return compare.holds(&current), nil
	}
	number, failure := current.number()
	return compare.Relation.holds(cmp.Compare(number, compare.Integer)), failure
}

// holds reports whether the comparison is true for a key's current record. It handles every target
// except TargetInteger.
func (c *Compare) holds(current *record) bool {
	switch c.Target {
	case TargetValue:
		if !current.exists() {
			return c.Relation == NotEqual
		}
		return c.Relation.holds(cmp.Compare(current.value, string(c.Value)))
	case TargetVersion:
		return c.Relation.holds(cmp.Compare(current.version, c.Number))
	case TargetModRevision:
		return c.Relation.holds(cmp.Compare(current.mod, c.Number))
	case TargetCreateRevision:
		return c.Relation.holds(cmp.Compare(current.create, c.Number))
	case TargetExists:
		wantExists := c.Number == 1
		if c.Relation == Equal {
			return current.exists() == wantExists
		}
		return current.exists() != wantExists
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
	case LessOrEqual:
		return order <= 0
	case GreaterOrEqual:
		return order >= 0
	}
	return false
}

func (s *State) checkKey(key []byte) *Response {
	if len(key) == 0 {
		return failed(KeyEmpty, 0, "key")
	}
	if limit := s.settings[MaxKeyBytes]; uint64(len(key)) > limit {
		return failed(KeyTooLong, limit, "key")
	}
	return nil
}

// op runs the operation that has the given position in its branch. It returns nil on success. On
// failure, the caller must discard the changes made so far.
func (s *State) op(op *Op, position int, out *OpResult) *Response {
	switch op.Kind {
	case DeleteRange:
		out.Deleted = s.keys.removeRange(string(op.Key), string(op.End), s.time)
		return nil
	case ReadRange:
		s.readRange(op, out)
		return nil
	case PutNext:
		return s.putNext(op, position, out)
	}
	if failure := s.checkKey(op.Key); failure != nil {
		return failure
	}
	key := string(op.Key)
	old := s.keys.get(key, s.time)
	switch op.Kind {
	case Put:
		return s.put(op, key, &old, out)
	case PutEphemeral:
		if op.Previous {
			out.setKey(&old, s.time)
		}
		return s.putEphemeral(key, &old, op.Value)
	case PutKeepTTL:
		return s.putKeepTTL(op, key, &old, out)
	case Refresh:
		return s.refresh(op, &old, out)
	case JoinLock, TryLock:
		return s.joinLock(op, out)
	case CheckLock:
		return s.checkLock(string(op.Key)) // passing key would move it to the heap for every operation
	case Delete:
		s.delete(op, key, &old, out)
	case Increment, IncrementWithMin:
		return s.increment(op, key, &old, out)
	case Append:
		return s.append(op, key, &old, out)
	case Get:
		out.setKey(&old, s.time)
	}
	return nil
}

// setKey puts a key with its value and metadata into the result, unless the key is absent.
func (o *OpResult) setKey(r *record, now uint64) {
	if r.exists() {
		o.Keys = []KeyValue{r.keyValue(now)}
	}
}

func (s *State) put(op *Op, key string, old *record, out *OpResult) *Response {
	if op.TTL > maxKeyTTL {
		return failed(InvalidCommand, maxKeyTTL, "ttl_ms")
	}
	var deadline uint64
	if op.TTL > 0 {
		deadline = s.time + op.TTL
	}
	if s.keepsOwner(old) {
		if op.TTL > 0 {
			return failed(InvalidCommand, 0, DetailQueueKeyTTL)
		}
		deadline = old.deadline // This field holds the owner; see ownedFlag.
	}
	if op.Previous {
		out.setKey(old, s.time)
	}
	return s.write(key, old, op.Value, deadline)
}

func (s *State) delete(op *Op, key string, old *record, out *OpResult) {
	if !old.exists() {
		return
	}
	out.Deleted = 1
	if op.Previous {
		out.setKey(old, s.time)
	}
	s.keys.remove(key)
}

func (s *State) increment(op *Op, key string, old *record, out *OpResult) *Response {
	number, failure := old.number()
	if failure != nil {
		return failure
	}
	overflows := op.Delta > 0 && number > math.MaxInt64-op.Delta
	underflows := op.Delta < 0 && number < math.MinInt64-op.Delta
	if overflows || underflows {
		return failed(Overflow, 0, "value")
	}
	out.Number = number + op.Delta
	if op.Kind == IncrementWithMin && out.Number < op.Min {
		return failed(BelowMin, 0, "value")
	}
	value := strconv.AppendInt(make([]byte, 0, maxDecimalBytes), out.Number, 10)
	return s.write(key, old, value, old.deadline)
}

// maxDecimalBytes is the length of the longest int64 in decimal, including its sign.
const maxDecimalBytes = 20

// number parses the value as an integer, or returns a NotANumber failure. A missing key counts as
// 0.
func (r *record) number() (int64, *Response) {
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
	var canonical [maxDecimalBytes]byte
	return n, string(strconv.AppendInt(canonical[:0], n, 10)) == s
}

func (s *State) append(o *Op, key string, old *record, out *OpResult) *Response {
	value := make([]byte, 0, len(old.value)+len(o.Value))
	value = append(value, old.value...)
	value = append(value, o.Value...)
	out.Length = uint64(len(value))
	return s.write(key, old, value, old.deadline)
}

// write stores a new record for key, replacing the old record.
func (s *State) write(key string, old *record, value []byte, deadline uint64) *Response {
	s.scratch.valueBytes += uint64(len(value))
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
	out.Keys, out.More = s.page(s.keys.ascending(string(o.Key), string(o.End)), o.Limit, o.KeysOnly, record.keyValue)
}
