package registry

import (
	"bytes"
	"cmp"
	"errors"
	"slices"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// Reason describes why a tombstone was created.
type Reason uint8

const (
	// ReasonIdle means that the client was idle for its whole TTL.
	ReasonIdle Reason = 1
	// ReasonClosed means that the client closed with unacknowledged responses or unresolved
	// requests.
	ReasonClosed Reason = 2
	// ReasonRestored means that this cluster was restored from another cluster, to which the client
	// belonged. The outcome is unknown for requests that the client sent to the other cluster after
	// the restore point.
	ReasonRestored Reason = 3
)

// Tombstone records the request outcomes of an expired or closed client, for late retries.
type Tombstone struct {
	ID       uint64
	Verifier Verifier
	// First is the client's final value of [Client.First].
	First uint64
	// Applied is a bitmap in which bit i is set if the request with sequence number First+i took
	// effect. Trailing zero bytes are trimmed.
	Applied []byte
	Reason  Reason
	// Since is the cluster time at which the tombstone was created.
	Since uint64

	// responses holds the client's stored responses at the time of a restore, in sequence order. It
	// is empty unless Reason is ReasonRestored.
	responses []storedResponse
}

// RecordedOutcome returns the outcome of a request. For sequence numbers below t.First it returns
// Unknown, because only the client knows those outcomes. If the reason is ReasonRestored, it also
// returns Unknown for every request that is not recorded as applied.
func (t *Tombstone) RecordedOutcome(seq uint64) Outcome {
	if seq < t.First {
		return Unknown
	}
	if t.isApplied(seq) {
		return Applied
	}
	if t.Reason == ReasonRestored {
		return Unknown
	}
	return NotApplied
}

// position locates the bit of a request in t.Applied. The sequence number is at least t.First.
func (t *Tombstone) position(seq uint64) (byteIndex uint64, mask byte) {
	offset := seq - t.First
	return offset / 8, 1 << (offset % 8)
}

func (t *Tombstone) isApplied(seq uint64) bool {
	byteIndex, mask := t.position(seq)
	return byteIndex < uint64(len(t.Applied)) && t.Applied[byteIndex]&mask != 0
}

func (t *Tombstone) markApplied(seq uint64) {
	byteIndex, mask := t.position(seq)
	for uint64(len(t.Applied)) <= byteIndex {
		t.Applied = append(t.Applied, 0)
	}
	t.Applied[byteIndex] |= mask
}

// response returns a response that the client had when the cluster was restored.
func (t *Tombstone) response(seq uint64) (*storedResponse, bool) {
	i, found := slices.BinarySearchFunc(t.responses, seq, func(response storedResponse, seq uint64) int {
		return cmp.Compare(response.seq, seq)
	})
	if !found {
		return nil, false
	}
	return &t.responses[i], true
}

// Append appends the canonical encoding of the tombstone.
func (t *Tombstone) Append(b []byte) []byte {
	b = canon.AppendUint(b, t.ID)
	b = append(b, t.Verifier[:]...)
	b = canon.AppendUint(b, t.First)
	b = canon.AppendBytes(b, t.Applied)
	b = append(b, byte(t.Reason))
	b = canon.AppendUint(b, t.Since)
	// The list is empty unless the cluster was restored, so the first release can still decode
	// ordinary tombstones.
	for i := range t.responses {
		b = t.responses[i].Append(b)
	}
	return b
}

// decodeTombstone reverses [Tombstone.Append]. The reader records any error.
func decodeTombstone(in *canon.Reader) *Tombstone {
	tombstone := &Tombstone{}
	tombstone.ID = in.Uint()
	copy(tombstone.Verifier[:], in.Fixed(len(tombstone.Verifier)))
	tombstone.First = in.Uint()
	tombstone.Applied = bytes.Clone(in.Bytes(MaxWindow/8 + 1))
	tombstone.Reason = Reason(in.Byte())
	tombstone.Since = in.Uint()
	for in.Len() > 0 {
		tombstone.responses = append(tombstone.responses, *decodeResponse(in))
	}
	if err := tombstone.check(); err != nil {
		in.Fail(err)
	}
	return tombstone
}

// check returns an error if the fields violate an invariant.
func (t *Tombstone) check() error {
	if t.Reason < ReasonIdle || t.Reason > ReasonRestored {
		return errors.New("tombstone has an unknown reason")
	}
	if !validSequence(t.First) {
		return errors.New("tombstone sequence number is out of range")
	}
	if bytes.HasSuffix(t.Applied, []byte{0}) {
		return errors.New("tombstone bitmap ends with a zero byte")
	}
	previous := t.First - 1
	for _, response := range t.responses {
		isOwn := t.Reason == ReasonRestored && response.client == t.ID
		isInOrder := response.seq > previous
		isInWindow := response.seq-t.First < MaxWindow
		if !isOwn || !isInOrder || !isInWindow {
			return errors.New("tombstone contains a response that does not belong to it")
		}
		previous = response.seq
	}
	return nil
}
