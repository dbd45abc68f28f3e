package inbox

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/canon/canontest"
	"github.com/kvonce/kvonce/internal/state/cow"
)

var sampleConsumer = ConsumerKey{ScopeUser, "payments"}

func sampleRecord() *Record {
	return &Record{Key: Key{sampleConsumer, "order-1"}, State: Completed, Fingerprint: "f", Fence: 2, Owner: [16]byte{1}, Lease: 30, Attempts: 2,
		External: true, IdempotencyWindow: 100, FirstTime: 10, FirstWall: 5010, MaybeSent: true, Created: 9, Since: 25, Entity: "account", Sequence: 4,
		Correlation: "trace", Succeeded: true, Result: []byte("result"), Response: []byte("answer"),
		Failures: 2, LastError: "timeout", LostGrants: 2, Crashes: 1}
}

func sampleEntity() *Entity {
	return &Entity{ConsumerKey: sampleConsumer, Entity: "account", Sequence: 4, Message: "order-1", Since: 25}
}

func sampleLetter() *DeadLetter {
	return &DeadLetter{Key: Key{sampleConsumer, "order-1"}, Fingerprint: "g", Original: "f", Reason: ReasonConflict, Text: "text", Correlation: "trace",
		Count: 2, First: 3, Last: 4, Payload: []byte("pay"), PayloadBytes: 7, Redriven: "order-2", Redrive: "r1", RedrivenAt: 5, Serial: 3}
}

func sampleStop() *StopRecord {
	return &StopRecord{Key: Key{sampleConsumer, "order-1"}, Reason: "why", Since: 7, Serial: 3}
}

func samplePeriods() *Consumer {
	return &Consumer{sampleConsumer, RetentionPeriods{Retention: 100, ResultRetention: 50, Horizon: 60, EntityRetention: 90}, true}
}

// TestG6DigestCoversEveryField uses reflection to change each field of each kind of record. It
// fails if a field is added but not encoded.
func TestG6DigestCoversEveryField(t *testing.T) {
	checkFields(t, sampleRecord, (*Record).Append)
	checkFields(t, sampleEntity, (*Entity).Append)
	checkFields(t, sampleLetter, (*DeadLetter).Append)
	checkFields(t, sampleStop, (*StopRecord).Append)
	checkFields(t, samplePeriods, (*Consumer).Append)
	b := inboxWithConsumer(t)
	before := b.Digest()
	b.fence++
	require.NotEqual(t, before, b.Digest(), "fencing token counter")
}

func checkFields[T any](t *testing.T, sample func() *T, encode func(*T, []byte) []byte) {
	t.Helper()
	canontest.EachField(t, sample, func(name string, changed *T) {
		require.NotEqual(t, encode(sample(), nil), encode(changed, nil), name)
	})
}

// TestG6RecordsSurviveASnapshot checks that every field survives encoding and decoding.
func TestG6RecordsSurviveASnapshot(t *testing.T) {
	r := canon.NewReader(sampleRecord().Append(nil))
	require.Equal(t, sampleRecord(), decodeRecord(r))
	require.NoError(t, r.Done())
	r = canon.NewReader(sampleEntity().Append(nil))
	require.Equal(t, sampleEntity(), decodeEntity(r))
	require.NoError(t, r.Done())
	r = canon.NewReader(sampleLetter().Append(nil))
	require.Equal(t, sampleLetter(), decodeDeadLetter(r))
	require.NoError(t, r.Done())
}

// Record kinds must be distinct, because the digest uses them to distinguish tables, and the expiry
// queues use them to break ties.
func TestKindsAreDistinct(t *testing.T) {
	seen := map[uint64]bool{}
	for _, kind := range []byte{KindRecord, KindResult, KindExternal, KindEntity, KindDeadLetter, KindConsumer, KindFence, KindPause, KindStop} {
		seen[cow.Hash(kind, nil)] = true
	}
	require.Len(t, seen, 9)
}

// inboxWithConsumer returns an inbox that has one consumer and a fencing token counter of 9, ready
// for loading records.
func inboxWithConsumer(t require.TestingT) *Inbox {
	b := New()
	require.NoError(t, b.Load(KindFence, counter(9).Append(nil)))
	require.NoError(t, b.Load(KindConsumer, samplePeriods().Append(nil)))
	return b
}

// record is an encoded snapshot record.
type record struct {
	kind  byte
	bytes []byte
}

// recordBuilder returns a function that applies a change to a new sample and encodes it as a
// snapshot record.
func recordBuilder[T any](kind byte, sample func() *T, encode func(*T, []byte) []byte) func(func(*T)) record {
	return func(change func(*T)) record {
		x := sample()
		change(x)
		return record{kind, encode(x, nil)}
	}
}

// The Load method rejects records that a correct inbox could never have written.
func TestLoadRejectsInvalidRecords(t *testing.T) {
	message := recordBuilder(KindRecord, sampleRecord, (*Record).Append)
	open := func(f func(*Record)) record {
		return message(func(r *Record) { r.State, r.Succeeded, r.Result, r.Response = InProgress, false, nil, nil; f(r) })
	}
	entity := recordBuilder(KindEntity, sampleEntity, (*Entity).Append)
	letter := recordBuilder(KindDeadLetter, sampleLetter, (*DeadLetter).Append)
	stop := recordBuilder(KindStop, sampleStop, (*StopRecord).Append)
	another := func() *Consumer { c := samplePeriods(); c.Name = "zz"; return c }
	periods := recordBuilder(KindConsumer, another, (*Consumer).Append)
	for _, good := range []record{message(func(*Record) {}), open(func(*Record) {}), entity(func(*Entity) {}), letter(func(*DeadLetter) {}), periods(func(*Consumer) {}), stop(func(*StopRecord) {})} {
		b := inboxWithConsumer(t)
		require.NoError(t, b.Load(good.kind, good.bytes))
		require.Error(t, b.Load(good.kind, good.bytes), "a record of kind %d twice", good.kind)
		require.Error(t, inboxWithConsumer(t).Load(good.kind, append(good.bytes, 0)), "bytes after a record of kind %d", good.kind)
		require.Error(t, New().Load(KindRecord, good.bytes), "a record without its consumer")
	}
	for name, bad := range map[string]record{
		"message with unknown consumer":   message(func(r *Record) { r.Name = "nobody" }),
		"message without key":             message(func(r *Record) { r.Message = "" }),
		"unknown scope":                   message(func(r *Record) { r.Scope = numScopes }),
		"unknown state":                   message(func(r *Record) { r.State = numStates }),
		"fence beyond the counter":        message(func(r *Record) { r.Fence = 10 }),
		"grant without fence":             open(func(r *Record) { r.Fence = 0 }),
		"unfinished message with result":  open(func(r *Record) { r.Result = []byte("x") }),
		"unfinished message succeeded":    open(func(r *Record) { r.Succeeded = true }),
		"result both dropped and stored":  message(func(r *Record) { r.ResultGone = true }),
		"unfinished with dropped result":  open(func(r *Record) { r.ResultGone = true }),
		"window without external work":    message(func(r *Record) { r.External = false }),
		"sequence without entity":         message(func(r *Record) { r.Entity = "" }),
		"lease out of range":              message(func(r *Record) { r.Lease = MaxTime + 1 }),
		"wall out of range":               message(func(r *Record) { r.FirstWall = MaxTime + 1 }),
		"entity with unknown consumer":    entity(func(e *Entity) { e.Name = "nobody" }),
		"entity without name":             entity(func(e *Entity) { e.Entity = "" }),
		"letter with unknown consumer":    letter(func(d *DeadLetter) { d.Name = "nobody" }),
		"letter with zero deliveries":     letter(func(d *DeadLetter) { d.Count = 0 }),
		"letter without reason":           letter(func(d *DeadLetter) { d.Reason = 0 }),
		"payload exceeds stated size":     letter(func(d *DeadLetter) { d.PayloadBytes = 2 }),
		"redrive without request key":     letter(func(d *DeadLetter) { d.Redrive = "" }),
		"redrive without new message key": letter(func(d *DeadLetter) { d.Redriven = "" }),
		"redrive time without redrive":    letter(func(d *DeadLetter) { d.Redriven, d.Redrive = "", "" }),
		"consumer without name":           periods(func(c *Consumer) { c.Name = "" }),
		"retention too short":             periods(func(c *Consumer) { c.Horizon = 100 }),
		"retention out of range":          periods(func(c *Consumer) { c.Retention = maxDuration + 1 }),
		"retried and redriven":            letter(func(d *DeadLetter) { d.Reason, d.Retried = ReasonRejected, true }),
		"explicit zero failures":          {KindRecord, append(open(func(r *Record) { r.Failures, r.LostGrants, r.Crashes = 0, 0, 0 }).bytes, 0, 0)},
		"explicit zero crashes":           {KindRecord, append(open(func(r *Record) { r.LostGrants, r.Crashes = 0, 0 }).bytes, 0, 0, 0, 0)},
		"replaced and redriven":           letter(func(d *DeadLetter) { d.ReplacedBy = "h" }),
		"stop with unknown consumer":      stop(func(s *StopRecord) { s.Name = "nobody" }),
		"stop without serial":             stop(func(s *StopRecord) { s.Serial = 0 }),
		"unknown paused consumer":         {KindPause, pauseMark("nobody").Append(nil)},
		"duplicate fencing counter":       {KindFence, counter(10).Append(nil)},
		"unknown kind":                    {99, nil},
		"empty record":                    {KindRecord, nil},
	} {
		require.Error(t, inboxWithConsumer(t).Load(bad.kind, bad.bytes), name)
	}
	require.Error(t, New().Load(KindFence, counter(0).Append(nil)), "a counter that was never used")
}
