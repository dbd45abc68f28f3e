package inbox

import (
	"bytes"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// calls returns one sample call of each kind, with all of its allowed fields set.
func calls() []Call {
	key := Key{sampleConsumer, "order-1"}
	message := Call{Key: key, Fingerprint: "f", Entity: "account", Sequence: 4, Correlation: "trace", Payload: []byte("pay"), PayloadBytes: 7}
	message.SequenceUnset = true
	process, begin := message, message
	process.Kind, process.Result, process.RecordFailed = Process, []byte("result"), true
	begin.Kind, begin.Owner, begin.Lease, begin.External, begin.IdempotencyWindow = Begin, [16]byte{1}, 20, true, 100
	begin.Alone, process.ElseBranch = true, true
	return []Call{process, begin,
		{Kind: Extend, Key: key, Fence: 1, Lease: 20},
		{Kind: Complete, Key: key, Fence: 1, Result: []byte("result"), RecordFailed: true, SequenceUnset: true, ElseBranch: true},
		{Kind: Abandon, Key: key, Fence: 1, NotSent: true, GiveUp: true, Reason: "why", Payload: []byte("pay"), PayloadBytes: 7},
		{Kind: Resolve, Key: key, Verdict: WasApplied, Result: []byte("result"), Reason: "why", IfVersion: "v"},
		{Kind: SetConsumer, Key: Key{ConsumerKey: sampleConsumer}, Declared: true, Periods: RetentionPeriods{100, 50, 60, 90}},
		{Kind: Redrive, Key: key, Fingerprint: "f", NewMessage: "order-2", RedriveKey: "r1", IfVersion: "v"},
		{Kind: Discard, Key: key, Fingerprint: "f", IfVersion: "v"},
		{Kind: Attach, Key: key, Fingerprint: "f", Payload: []byte("pay"), PayloadBytes: 7},
		{Kind: Release, Key: key, Fence: 1, Reason: "why"},
		{Kind: Retry, Key: key, Fingerprint: "f", IfVersion: "v"},
		{Kind: Pause, Key: Key{ConsumerKey: sampleConsumer}},
		{Kind: Resume, Key: Key{ConsumerKey: sampleConsumer}},
		{Kind: PauseAll},
		{Kind: ResumeAll},
		{Kind: Stop, Key: key, Reason: "why", IfVersion: "v"},
		{Kind: Unstop, Key: key, IfVersion: "v"},
		{Kind: RetryCorrected, Key: key, Fingerprint: "f", NewFingerprint: "g", IfVersion: "v"},
	}
}

func TestCallEncodingRoundTrips(t *testing.T) {
	var kinds []Kind
	for _, c := range calls() {
		require.Nil(t, c.Check(), "%+v", c)
		require.Equal(t, c.Kind.allowedFields(), c.fields(), "the sample of kind %d has all its fields", c.Kind)
		r := canon.NewReader(c.Append(nil))
		require.Equal(t, c, DecodeCall(r))
		require.NoError(t, r.Done())
		kinds = append(kinds, c.Kind)
	}
	for k := range Kind(255) {
		require.Equal(t, slices.Contains(kinds, k), k.Valid())
	}
}

// An invalid call is rejected with the name of the offending field, regardless of the inbox's
// contents.
func TestInvalidCallReportsOffendingField(t *testing.T) {
	long := string(make([]byte, MaxMessageKeyBytes+1))
	for field, wrong := range map[string]func(*[]Call){
		"kind":            func(c *[]Call) { (*c)[0].Kind = 1 },
		"consumer":        func(c *[]Call) { (*c)[0].Name = "" },
		"message_key":     func(c *[]Call) { (*c)[0].Message = long },
		"owner":           func(c *[]Call) { (*c)[1].Owner = [16]byte{} },
		"fence":           func(c *[]Call) { (*c)[2].Fence = 0 },
		"entity":          func(c *[]Call) { (*c)[0].Entity = "" },
		"span_ms":         func(c *[]Call) { (*c)[1].External = false },
		"lease_ms":        func(c *[]Call) { (*c)[1].Lease = maxDuration + 1 },
		"payload":         func(c *[]Call) { (*c)[9].PayloadBytes = 2 },
		"verdict":         func(c *[]Call) { (*c)[5].Verdict = 4 },
		"result":          func(c *[]Call) { (*c)[5].Verdict = GivenUp },
		"new_message_key": func(c *[]Call) { (*c)[7].NewMessage = "order-1" },
		"redrive_key":     func(c *[]Call) { (*c)[7].RedriveKey = "" },
		"fingerprint":     func(c *[]Call) { (*c)[0].Fingerprint = long },
		"correlation":     func(c *[]Call) { (*c)[0].Correlation = long },
		"retention_ms":    func(c *[]Call) { (*c)[6].Periods.Retention = maxDuration + 1 },
		"reason":          func(c *[]Call) { (*c)[4].Reason = long },
		"new_fingerprint": func(c *[]Call) { (*c)[18].NewFingerprint = "f" },
		"if_version":      func(c *[]Call) { (*c)[17].IfVersion = long },
	} {
		all := calls()
		wrong(&all)
		rejected := 0
		for _, c := range all {
			b := inboxWithConsumer(t)
			before := b.Digest()
			if d, _ := apply(b, Moment{}, testLimits(), &c, effect{}); d.Problem != nil && d.Problem.Code == Invalid {
				require.Equal(t, field, d.Problem.Detail)
				require.Equal(t, before, b.Digest())
				rejected++
			}
		}
		require.Equal(t, 1, rejected, field)
	}
}

// FuzzDecodeCall checks that every decodable call has exactly one encoding and can be applied.
func FuzzDecodeCall(f *testing.F) {
	for _, c := range calls() {
		f.Add(c.Append(nil))
	}
	f.Fuzz(func(t *testing.T, input []byte) {
		r := canon.NewReader(input)
		c := DecodeCall(r)
		if r.Done() != nil {
			return
		}
		require.Equal(t, input, c.Append(nil))
		b := inboxWithConsumer(t)
		for range 2 {
			apply(b, Moment{Time: 5, Wall: 5000, EntryWall: 5000}, testLimits(), &c, effect{response: "ok"})
			checkInvariants(t, b)
			require.Equal(t, b.Digest(), reload(t, b).Digest())
		}
	})
}

// FuzzDecodeResponse checks that every decodable response has exactly one encoding.
func FuzzDecodeResponse(f *testing.F) {
	a := Response{Status: Granted, Fence: 1, Until: 2, Attempts: 3, Since: 4, Result: []byte("r"), Downstream: "d", WantsPayload: true, Payload: []byte("p"), PayloadBytes: 5}
	f.Add(a.Append(nil))
	a.Failures, a.MaybeSent, a.SameSequence = 6, true, true
	f.Add(a.Append(nil))
	a.LostGrants, a.Crashes, a.Stopped = 2, 1, true
	f.Add(a.Append(nil))
	f.Fuzz(func(t *testing.T, input []byte) {
		r := canon.NewReader(input)
		if a := DecodeResponse(r); r.Done() == nil {
			require.Equal(t, input, a.Append(nil))
		}
	})
}

// FuzzLoad checks that Load never panics, that an accepted record re-encodes to the same bytes, and
// that the inbox's invariants still hold.
func FuzzLoad(f *testing.F) {
	f.Add(byte(KindRecord), sampleRecord().Append(nil))
	f.Add(byte(KindFinished), sampleRecord().Append(nil))
	f.Add(byte(KindEntity), sampleEntity().Append(nil))
	f.Add(byte(KindDeadLetter), sampleLetter().Append(nil))
	retried := DeadLetter{Key: sampleLetter().Key, Reason: ReasonRejected, Count: 1, Retried: true}
	f.Add(byte(KindDeadLetter), retried.Append(nil))
	f.Add(byte(KindPause), allConsumers.Append(nil))
	f.Add(byte(KindPause), pauseMark(sampleConsumer.Name).Append(nil))
	f.Add(byte(KindStop), sampleStop().Append(nil))
	other := samplePeriods()
	other.Name = "zz"
	f.Add(byte(KindConsumer), other.Append(nil))
	f.Fuzz(func(t *testing.T, kind byte, record []byte) {
		b := inboxWithConsumer(t)
		if b.Load(kind, record) != nil {
			return
		}
		if kind == KindFinished { // the Records method emits this kind only after ExpireInOrder
			kind = KindRecord
		}
		written := slices.ContainsFunc(records(b), func(rec []byte) bool { return rec[0] == kind && bytes.Equal(rec[1:], record) })
		require.True(t, written, "a loaded record must re-encode to the same bytes")
		if kind != KindConsumer { // an undeclared consumer is loaded before its messages
			checkInvariants(t, b)
		}
		require.Equal(t, b.Digest(), reload(t, b).Digest())
		for range 5 {
			removeDue(b, MaxTime*2, 1)
		}
	})
}
