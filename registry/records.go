package registry

import (
	"bytes"
	"errors"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// Limits fixed by the log and snapshot formats.
const (
	// MaxNameBytes is the maximum length of a client name or user name.
	MaxNameBytes = 256
	// MaxSequence is the highest sequence number.
	MaxSequence = 1<<63 - 1
	// MaxWindow is the upper bound of Limits.Window.
	MaxWindow = 1 << 16
	// AnswerOverhead is the number of bytes added to each stored response for quota accounting.
	AnswerOverhead = 128
	// SmallAnswer is the maximum size of a small response. A small response to a client's first
	// outstanding request is exempt from the total quota, because the client could not make
	// progress otherwise.
	SmallAnswer = 1024
)

// The record kinds used in snapshots and digests. The kinds that can expire have the lowest values.
// Among items with the same deadline, the lowest kind is removed first.
const (
	KindClient    = 1
	KindTombstone = 2
	KindAnswer    = 16
)

// Verifier is the SHA-256 hash of a client's secret.
type Verifier [32]byte

// Fingerprint distinguishes requests that use the same sequence number. It is a scheme byte
// followed by a 128-bit hash of the request's salt and command.
type Fingerprint [17]byte

// Client is a registered client. It is immutable: the registry replaces it on every change.
type Client struct {
	// ID comes from a replicated counter and is never reused.
	ID uint64
	// Verifier authenticates the client's requests.
	Verifier Verifier
	// Name is a label for operators.
	Name string
	// TTL is the idle timeout in milliseconds of cluster time. Fixed at registration.
	TTL uint64
	// LastActive is the cluster time of the client's latest log entry.
	LastActive uint64
	// First is the first outstanding sequence number. The client has acknowledged all lower ones.
	First uint64
	// Window limits how far a sequence number may be ahead of Client.First. Fixed at registration.
	Window uint64
	// Ordered reports whether requests are executed in sequence order. Fixed at registration.
	Ordered bool
	// Reserved reports whether the client occupies a reserved slot; see [Registration.Reserve].
	Reserved bool
	// User is the authenticated user who registered the client, or empty if none was recorded.
	User string

	// next is the lowest sequence number at or above Client.First that has no stored response. It
	// is maintained only for ordered clients.
	next uint64
	// These fields hold the number and quota usage of the client's stored responses. They are not
	// encoded, but recomputed when a snapshot is loaded.
	answers, answerBytes uint64
}

// Answers returns the number of responses stored for the client.
func (c *Client) Answers() uint64 { return c.answers }

// AnswerBytes returns the quota usage of the client's stored responses.
func (c *Client) AnswerBytes() uint64 { return c.answerBytes }

// deadline returns the cluster time at which the client expires if it stays idle.
func (c *Client) deadline() uint64 { return c.LastActive + c.TTL }

// Append appends the canonical encoding of the client.
func (c *Client) Append(b []byte) []byte {
	b = canon.AppendUint(b, c.ID)
	b = append(b, c.Verifier[:]...)
	b = canon.AppendBytes(b, c.Name)
	b = canon.AppendUint(b, c.TTL)
	b = canon.AppendUint(b, c.LastActive)
	b = canon.AppendUint(b, c.First)
	b = canon.AppendUint(b, c.Window)
	b = canon.AppendBool(b, c.Ordered)
	if c.User == "" && !c.Reserved { // omit the newer fields, to keep the encoding of feature levels 1 to 3
		return b
	}
	return canon.AppendBool(canon.AppendBytes(b, c.User), c.Reserved)
}

func decodeClient(r *canon.Reader) *Client {
	c := &Client{ID: r.Uint()}
	copy(c.Verifier[:], r.Fixed(len(c.Verifier)))
	c.Name = string(r.Bytes(MaxNameBytes))
	c.TTL = r.Uint()
	c.LastActive = r.Uint()
	c.First = r.Uint()
	c.Window = r.Uint()
	c.Ordered = r.Bool()
	if r.Len() > 0 {
		if c.User, c.Reserved = string(r.Bytes(MaxNameBytes)), r.Bool(); c.User == "" && !c.Reserved {
			r.Fail(canon.ErrNotCanonical)
		}
	}
	c.next = c.First
	return c
}

// responseKey identifies a stored response. Keys are ordered by client and sequence number.
type responseKey struct{ client, seq uint64 }

func (a responseKey) less(b responseKey) bool {
	return a.client < b.client || a.client == b.client && a.seq < b.seq
}

// responseKind describes how a stored response was produced.
type responseKind uint8

const (
	executed  responseKind = 1 // the command ran, whether or not it had an effect
	cancelled responseKind = 2 // the client cancelled the request before it ran
	tooLarge  responseKind = 3 // the response exceeded the whole quota
)

// storedResponse is the record of a decided request, kept to deduplicate retries.
type storedResponse struct {
	client, seq uint64
	fingerprint Fingerprint
	kind        responseKind
	outcome     Outcome
	index, term uint64
	// bytes is the command's encoded response. If kind is tooLarge, the field instead encodes the
	// limit that was exceeded.
	bytes []byte
	// dropped reports that the bytes field was discarded because the client acknowledged the
	// response.
	dropped bool
}

func (a *storedResponse) size() uint64 { return AnswerOverhead + uint64(len(a.bytes)) }

// Append appends the canonical encoding of the stored response.
func (a *storedResponse) Append(b []byte) []byte {
	b = canon.AppendUint(b, a.client)
	b = canon.AppendUint(b, a.seq)
	b = append(b, a.fingerprint[:]...)
	b = append(b, byte(a.kind), byte(a.outcome))
	b = canon.AppendUint(b, a.index)
	b = canon.AppendUint(b, a.term)
	b = canon.AppendBool(b, a.dropped)
	return canon.AppendBytes(b, a.bytes)
}

func decodeResponse(r *canon.Reader) *storedResponse {
	a := &storedResponse{client: r.Uint(), seq: r.Uint()}
	copy(a.fingerprint[:], r.Fixed(len(a.fingerprint)))
	a.kind, a.outcome = responseKind(r.Byte()), Outcome(r.Byte())
	a.index = r.Uint()
	a.term = r.Uint()
	a.dropped = r.Bool()
	a.bytes = bytes.Clone(r.Bytes(uint64(r.Len())))
	if r.Err() == nil && !a.valid() {
		r.Fail(errors.New("stored response has an invalid kind or outcome"))
	}
	return a
}

// valid reports whether the kind, outcome and bytes fields are consistent.
func (a *storedResponse) valid() bool {
	switch a.kind {
	case executed:
		return (a.outcome == Applied || a.outcome == NotApplied) && !(a.dropped && len(a.bytes) > 0)
	case cancelled:
		return a.outcome == NotApplied && !a.dropped && len(a.bytes) == 0
	case tooLarge:
		limit := canon.NewReader(a.bytes)
		limit.Uint()
		return a.outcome == NotApplied && !a.dropped && limit.Done() == nil
	}
	return false
}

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

// Verdict returns the outcome of a request. For sequence numbers below t.First it returns Unknown,
// because only the client knows those outcomes. If the reason is ReasonRestored, it also returns
// Unknown for every request that is not recorded as applied.
func (t *Tombstone) Verdict(seq uint64) Outcome {
	if seq < t.First {
		return Unknown
	}
	i := seq - t.First
	if i/8 < uint64(len(t.Applied)) && t.Applied[i/8]>>(i%8)&1 == 1 {
		return Applied
	}
	if t.Reason == ReasonRestored {
		return Unknown
	}
	return NotApplied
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

func decodeTombstone(r *canon.Reader) *Tombstone {
	t := &Tombstone{ID: r.Uint()}
	copy(t.Verifier[:], r.Fixed(len(t.Verifier)))
	t.First = r.Uint()
	t.Applied = bytes.Clone(r.Bytes(MaxWindow/8 + 1))
	t.Reason = Reason(r.Byte())
	t.Since = r.Uint()
	for r.Len() > 0 {
		t.responses = append(t.responses, *decodeResponse(r))
	}
	if t.Reason < ReasonIdle || t.Reason > ReasonRestored {
		r.Fail(errors.New("tombstone has an unknown reason"))
	}
	if n := len(t.Applied); t.First == 0 || t.First > MaxSequence || n > 0 && t.Applied[n-1] == 0 {
		r.Fail(errors.New("tombstone sequence number is out of range"))
	}
	last := t.First - 1
	for _, a := range t.responses {
		if a.client != t.ID || a.seq <= last || a.seq-t.First >= MaxWindow || t.Reason != ReasonRestored {
			r.Fail(errors.New("tombstone contains a response that does not belong to it"))
		}
		last = a.seq
	}
	return t
}
