package fsm

import (
	"crypto/sha256"
	"errors"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/registry"
)

// Hard limits of the encoding. Settings may impose lower ones.
const (
	// MaxCommandBytes is the maximum size of an encoded command in a log entry.
	MaxCommandBytes = 8 * mib
	// MaxSaltBytes is the maximum length of a request's salt.
	MaxSaltBytes = 16
	// MaxReceivedRanges is the maximum number of response ranges that a request can acknowledge.
	MaxReceivedRanges = 64
	// maxKeyTTL is the maximum TTL of a key in milliseconds (100 years).
	maxKeyTTL = 100 * 365 * 24 * hour
	// maxListLen is the maximum length of any list in a command. It is enforced during decoding,
	// before the configured limit is checked.
	maxListLen = 1 << 16
)

// Kind is the type of a command or transaction operation. Its values are part of the log format;
// those from 64 up are reserved for [inbox.Kind].
type Kind uint8

// Command kinds. Get and ReadRange are valid only inside transactions.
const (
	Put         Kind = 1
	Delete      Kind = 2
	DeleteRange Kind = 3
	Increment   Kind = 4
	Append      Kind = 5
	Get         Kind = 6
	ReadRange   Kind = 7
	// IncrementWithMin is an increment that fails if the result would be less than Op.Min.
	IncrementWithMin Kind = 8
	// PutEphemeral is a put of a key that is deleted when its client closes or expires.
	PutEphemeral Kind = 9
	// JoinLock appends an ephemeral key to the queue of the lock named Op.Key. TryLock does the
	// same, but fails if the queue is not empty.
	JoinLock Kind = 10
	TryLock  Kind = 11
	// CheckLock fails unless Op.Key is the current holder of its lock.
	CheckLock Kind = 12
	// PutKeepTTL is a put that keeps the key's expiry and owner. It fails if the key does not
	// exist.
	PutKeepTTL Kind = 13
	// Refresh sets the expiry of a key, without a revision or an event.
	Refresh Kind = 14
	// PutNext creates the next key in commit order that has the prefix Op.Key.
	PutNext     Kind = 15
	Transaction Kind = 32
	SetSettings Kind = 33
	SetAccess   Kind = 34
	// ExpireClients expires the clients in Command.Clients, which deletes their ephemeral keys.
	ExpireClients Kind = 35
	// ResetClockMark lowers [State.Wall] to Command.Wall.
	ResetClockMark Kind = 36
	// ProcessBatch runs the calls in Command.Calls in order. Each commits or fails on its own. From
	// feature level 8, they may also be Begin or Complete calls.
	ProcessBatch Kind = 37
	// ImportItems adds each item in Command.Calls to the inbox, unless it is present.
	ImportItems Kind = 38
)

// Op is one operation on the key space. Fields that its kind does not use must be zero.
type Op struct {
	Kind     Kind
	Key      []byte // the key, the start of a range, or the prefix of a PutNext
	Value    []byte // value of a put, or suffix of an append
	End      []byte // exclusive end of a range; empty means unbounded
	Delta    int64  // amount that an increment adds
	Min      int64  // lower bound on the result of IncrementWithMin
	TTL      uint64 // time to live of a put or refresh, in milliseconds of cluster time; 0 means no expiry
	Previous bool   // makes a put or delete return the previous value
	Limit    uint64 // maximum number of keys in a range read; 0 means a full page
	KeysOnly bool   // omits the values from a range read
}

// Bit flags that indicate which fields of an encoded operation are present. Fields with default
// values are omitted, so adding a field later changes neither the encoding nor the fingerprint of
// existing commands.
const (
	hasValue = 1 << iota
	hasEnd
	hasDelta
	hasTTL
	hasPrevious
	hasLimit
	hasKeysOnly
	hasMin
)

// allowedFields returns the flags of the fields that an operation of kind k may set. ok is false if
// k is not an operation.
func (k Kind) allowedFields() (fields uint64, ok bool) {
	switch k {
	case Put:
		return hasValue | hasTTL | hasPrevious, true
	case Delete:
		return hasPrevious, true
	case DeleteRange:
		return hasEnd, true
	case Increment:
		return hasDelta, true
	case IncrementWithMin:
		return hasDelta | hasMin, true
	case PutEphemeral, PutKeepTTL:
		return hasValue | hasPrevious, true
	case Refresh:
		return hasTTL, true
	case PutNext:
		return hasValue | hasTTL, true
	case Append, JoinLock, TryLock:
		return hasValue, true
	case Get, CheckLock:
		return 0, true
	case ReadRange:
		return hasEnd | hasLimit | hasKeysOnly, true
	}
	return 0, false
}

// fields returns the flags of the fields that do not have their default values.
func (o *Op) fields() uint64 {
	return bit(len(o.Value) > 0, hasValue) |
		bit(len(o.End) > 0, hasEnd) |
		bit(o.Delta != 0, hasDelta) |
		bit(o.TTL != 0, hasTTL) |
		bit(o.Previous, hasPrevious) |
		bit(o.Limit != 0, hasLimit) |
		bit(o.KeysOnly, hasKeysOnly) |
		bit(o.Min != 0, hasMin)
}

func bit(set bool, field uint64) uint64 {
	if set {
		return field
	}
	return 0
}

func (o *Op) append(b []byte) []byte {
	fields := o.fields()
	b = append(b, byte(o.Kind))
	b = canon.AppendBytes(b, o.Key)
	b = canon.AppendUint(b, fields)
	if fields&hasValue != 0 {
		b = canon.AppendBytes(b, o.Value)
	}
	if fields&hasEnd != 0 {
		b = canon.AppendBytes(b, o.End)
	}
	if fields&hasDelta != 0 {
		b = canon.AppendInt(b, o.Delta)
	}
	if fields&hasTTL != 0 {
		b = canon.AppendUint(b, o.TTL)
	}
	if fields&hasLimit != 0 {
		b = canon.AppendUint(b, o.Limit)
	}
	if fields&hasMin != 0 {
		b = canon.AppendInt(b, o.Min)
	}
	return b
}

var (
	errUnknownKind = errors.New("unknown command kind")
	errField       = errors.New("command has an unexpected field or an explicitly encoded default")
)

func (l atLevel) decodeOp(r *canon.Reader) (op Op) {
	op.Kind = Kind(r.Byte())
	allowed, isOp := op.Kind.allowedFields()
	if !isOp || !l.supports(op.Kind) {
		r.Fail(errUnknownKind)
	}
	op.Key = r.Bytes(MaxCommandBytes)
	fields := r.Uint()
	if fields&hasValue != 0 {
		op.Value = r.Bytes(MaxCommandBytes)
	}
	if fields&hasEnd != 0 {
		op.End = r.Bytes(MaxCommandBytes)
	}
	if fields&hasDelta != 0 {
		op.Delta = r.Int()
	}
	if fields&hasTTL != 0 {
		op.TTL = r.Uint()
	}
	if fields&hasLimit != 0 {
		op.Limit = r.Uint()
	}
	if fields&hasMin != 0 {
		op.Min = r.Int()
	}
	op.Previous = fields&hasPrevious != 0
	op.KeysOnly = fields&hasKeysOnly != 0

	unexpectedField := fields&^allowed != 0
	explicitDefault := op.fields() != fields
	if unexpectedField || explicitDefault {
		r.Fail(errField)
	}
	return op
}

// Relation is a comparison operator.
type Relation uint8

// Comparison operators.
const (
	Equal          Relation = 1
	NotEqual       Relation = 2
	Less           Relation = 3
	Greater        Relation = 4
	LessOrEqual    Relation = 5
	GreaterOrEqual Relation = 6
)

// Target is the attribute of a key that a comparison tests.
type Target uint8

// Comparison targets. For a missing key, the version and both revisions are 0. A missing key has no
// value, so the only TargetValue comparison that is true for it is NotEqual.
const (
	TargetValue          Target = 1
	TargetVersion        Target = 2
	TargetModRevision    Target = 3
	TargetCreateRevision Target = 4
	// TargetExists compares the key's existence with Number, where 1 means that the key exists and
	// 0 means that it does not. Use it with Equal or NotEqual.
	TargetExists Target = 5
	// TargetInteger compares the value as a signed 64-bit decimal integer. A missing key counts as
	// 0, and a non-numeric value fails the transaction.
	TargetInteger Target = 6
)

// Compare is one condition of a transaction.
type Compare struct {
	Key      []byte
	Relation Relation
	Target   Target
	Value    []byte // operand for TargetValue
	Integer  int64  // operand for TargetInteger
	Number   uint64 // operand for all other targets
}

func (c *Compare) append(b []byte) []byte {
	b = canon.AppendBytes(b, c.Key)
	b = append(b, byte(c.Relation), byte(c.Target))
	switch c.Target {
	case TargetValue:
		return canon.AppendBytes(b, c.Value)
	case TargetInteger:
		return canon.AppendInt(b, c.Integer)
	}
	return canon.AppendUint(b, c.Number)
}

func (l atLevel) decodeCompare(r *canon.Reader) (compare Compare) {
	compare.Key = r.Bytes(MaxCommandBytes)
	compare.Relation = Relation(r.Byte())
	compare.Target = Target(r.Byte())
	switch compare.Target {
	case TargetValue:
		compare.Value = r.Bytes(MaxCommandBytes)
	case TargetInteger:
		compare.Integer = r.Int()
	default:
		compare.Number = r.Uint()
	}
	if !compare.validAt(l) {
		r.Fail(errField)
	}
	return compare
}

// validAt reports whether a feature level accepts the comparison.
func (c *Compare) validAt(level atLevel) bool {
	knownRelation := Equal <= c.Relation && c.Relation <= GreaterOrEqual
	knownTarget := TargetValue <= c.Target && c.Target <= TargetInteger
	if !knownRelation || !knownTarget || c.minLevel() > level {
		return false
	}
	if c.Target == TargetExists {
		testsEquality := c.Relation == Equal || c.Relation == NotEqual
		return testsEquality && c.Number <= 1
	}
	return true
}

// Txn is an atomic transaction. It runs the operations in Then if every comparison is true, and the
// operations in Else otherwise.
type Txn struct {
	Compares   []Compare
	Then, Else []Op
}

// Command is the payload of a write request. Depending on Kind, it is an operation, a transaction,
// a settings or access change, a remedy, an inbox call with its transaction, or a batch.
type Command struct {
	Kind    Kind
	Op      Op
	Txn     Txn
	Inbox   *inbox.Call     // nil unless the command is an inbox call
	Changes []Change        // for SetSettings
	Access  []access.Change // for SetAccess
	Clients []uint64        // for ExpireClients
	Wall    uint64          // for ResetClockMark, in Unix milliseconds
	Calls   [][]byte        // encoded inbox calls for ProcessBatch, or items for ImportItems
}

// sizeHint returns a buffer capacity that fits the encoding of most commands of this kind.
func (c *Command) sizeHint() int {
	if len(c.Op.Key) > 0 {
		return len(c.Op.Key) + len(c.Op.Value) + 12
	}
	size := 256
	for _, call := range c.Calls {
		size += len(call) + 3
	}
	return size
}

// Encode returns the canonical encoding of the command.
func (c *Command) Encode() []byte { return c.Append(make([]byte, 0, c.sizeHint())) }

// Append appends the result of [Command.Encode] to b.
func (c *Command) Append(b []byte) []byte {
	switch c.Kind {
	case Transaction:
		return c.Txn.append(append(b, byte(c.Kind)))
	case SetSettings:
		return canon.AppendList(append(b, byte(c.Kind)), c.Changes, func(x *Change, b []byte) []byte {
			return canon.AppendUint(canon.AppendUint(b, uint64(x.Setting)), x.Value)
		})
	case SetAccess:
		return canon.AppendList(append(b, byte(c.Kind)), c.Access, (*access.Change).Append)
	case ExpireClients:
		return canon.AppendList(append(b, byte(c.Kind)), c.Clients, func(id *uint64, b []byte) []byte {
			return canon.AppendUint(b, *id)
		})
	case ResetClockMark:
		return canon.AppendUint(append(b, byte(c.Kind)), c.Wall)
	case ProcessBatch, ImportItems:
		return appendBatch(append(b, byte(c.Kind)), c.Calls)
	}
	if call := inbox.Kind(c.Kind); call.Valid() {
		b = c.Inbox.Append(b)
		if call.HasTxn() {
			b = c.Txn.append(b)
		}
		return b
	}
	return c.Op.append(b)
}

func (t *Txn) append(b []byte) []byte {
	b = canon.AppendList(b, t.Compares, (*Compare).append)
	b = canon.AppendList(b, t.Then, (*Op).append)
	return canon.AppendList(b, t.Else, (*Op).append)
}

func (l atLevel) decodeTxn(r *canon.Reader, then []Op) Txn {
	return Txn{
		Compares: canon.ReadList(r, maxListLen, l.decodeCompare),
		Then:     canon.ReadListInto(then, r, maxListLen, l.decodeOp),
		Else:     canon.ReadList(r, maxListLen, l.decodeOp),
	}
}

// DecodeCommand decodes a command. It rejects any encoding that is not canonical.
func DecodeCommand(b []byte) (Command, error) {
	return atLevel(FeatureLevel).decodeCommand(b, new(canon.Reader), new(inbox.Call), nil)
}

// decodeCommand decodes b, reusing r as the reader. If the command is an inbox call, the result is
// stored in *call. Txn.Then uses the memory of then if it fits.
func (l atLevel) decodeCommand(b []byte, r *canon.Reader, call *inbox.Call, then []Op) (command Command, err error) {
	*r = *canon.NewReader(b)
	// The first byte is the kind. It is also part of the encoding of an operation or an inbox call,
	// so it stays in the reader, and the other cases skip it.
	var kind Kind
	if len(b) > 0 {
		kind = Kind(b[0])
	}
	command.Kind = kind
	switch {
	case kind == Transaction:
		r.Byte()
		command.Txn = l.decodeTxn(r, then)
	case inbox.Kind(kind).Valid() && l.supports(kind):
		*call = inbox.DecodeCall(r)
		command.Inbox = call
		if callLevel(call) > l {
			r.Fail(canon.ErrNotCanonical) // older versions reject the field in the same way
		}
		if inbox.Kind(kind).HasTxn() {
			command.Txn = l.decodeTxn(r, then)
		}
	case kind == SetSettings:
		r.Byte()
		command.Changes = canon.ReadList(r, maxListLen, decodeChange)
	case kind == SetAccess && l.supports(kind):
		r.Byte()
		command.Access = canon.ReadList(r, maxListLen, access.DecodeChange)
	case kind == ExpireClients && l.supports(kind):
		r.Byte()
		command.Clients = canon.ReadList(r, MaxExpireClients, (*canon.Reader).Uint)
	case kind == ResetClockMark && l.supports(kind):
		r.Byte()
		command.Wall = r.Uint()
	case kind == ProcessBatch && l.supports(kind):
		r.Byte()
		command.Calls = l.decodeBatchCalls(r)
	case kind == ImportItems && l.supports(kind):
		r.Byte()
		command.Calls = decodeBatch(r)
	case kind == Get, kind == ReadRange:
		return Command{}, errUnknownKind // standalone reads do not go through the log
	default:
		command.Op = l.decodeOp(r) // This also rejects every kind that the level does not support.
	}
	if err := r.Done(); err != nil {
		return Command{}, err
	}
	return command, nil
}

func decodeChange(r *canon.Reader) (change Change) {
	change.Setting = Setting(r.Count(maxListLen))
	change.Value = r.Uint()
	return change
}

// fingerprintScheme is the first byte of every fingerprint returned by FingerprintOf.
const fingerprintScheme = 1

// FingerprintOf returns the first 128 bits of a SHA-256 over a request's salt and encoded command,
// prefixed with a scheme byte. The encoding depends on no serialization library, so fingerprints
// are stable across versions. The salt distinguishes requests that have identical commands.
func FingerprintOf(salt, command []byte) (f registry.Fingerprint) {
	h := sha256.New()
	head := canon.AppendBytes(append(make([]byte, 0, 2+MaxSaltBytes), fingerprintScheme), salt)
	_, _ = h.Write(head) // hash writes never fail
	_, _ = h.Write(command)
	var sum [sha256.Size]byte
	f[0] = fingerprintScheme
	copy(f[1:], h.Sum(sum[:0]))
	return f
}
