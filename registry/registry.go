package registry

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/kvonce/kvonce/internal/state/cow"
)

// Registry holds clients, their stored responses and tombstones. Create one with [New].
type Registry struct {
	lastID     uint64
	clients    cow.Table[uint64, *Client]
	responses  cow.Table[responseKey, *storedResponse]
	tombstones cow.Table[uint64, *Tombstone]

	// Indexes and totals derived from the tables.
	verifiers       cow.Index[verifierRef]
	due             cow.Index[timedID] // clients by deadline
	tombstonesByAge cow.Index[timedID] // tombstones by creation time
	users           cow.Index[userSlots]
	reserved        uint64 // number of clients in reserved slots
	responseBytes   uint64
}

// verifierRef maps a verifier to the ID of its client or tombstone.
type verifierRef struct {
	verifier Verifier
	id       uint64
}

// timedID is an index entry that orders client IDs by a cluster time.
type timedID struct{ time, id uint64 }

func (a timedID) less(b timedID) bool { return a.time < b.time || a.time == b.time && a.id < b.id }

// New returns an empty registry.
func New() *Registry {
	byID := func(a, b uint64) bool { return a < b }
	return &Registry{
		clients:    cow.NewTable[uint64, *Client](KindClient, byID),
		responses:  cow.NewTable[responseKey, *storedResponse](KindAnswer, responseKey.less),
		tombstones: cow.NewTable[uint64, *Tombstone](KindTombstone, byID),
		verifiers: cow.NewIndex(func(a, b verifierRef) bool {
			return bytes.Compare(a.verifier[:], b.verifier[:]) < 0
		}),
		due:             cow.NewIndex(timedID.less),
		tombstonesByAge: cow.NewIndex(timedID.less),
		users:           newUserSlots(),
	}
}

// Copy returns an independent copy of the registry in O(1).
func (r *Registry) Copy() *Registry {
	c := *r
	c.clients, c.responses, c.tombstones = r.clients.Copy(), r.responses.Copy(), r.tombstones.Copy()
	c.verifiers, c.due, c.tombstonesByAge = r.verifiers.Copy(), r.due.Copy(), r.tombstonesByAge.Copy()
	c.users = r.users.Copy()
	return &c
}

// LastID returns the most recently issued client ID.
func (r *Registry) LastID() uint64 { return r.lastID }

// Clients returns the number of clients.
func (r *Registry) Clients() int { return r.clients.Len() }

// Tombstones returns the number of tombstones.
func (r *Registry) Tombstones() int { return r.tombstones.Len() }

// Answers returns the number of stored responses.
func (r *Registry) Answers() int { return r.responses.Len() }

// AnswerBytes returns the quota usage of all stored responses.
func (r *Registry) AnswerBytes() uint64 { return r.responseBytes }

// Digest returns the sum of the hashes of all records. It excludes the client ID counter.
func (r *Registry) Digest() uint64 { return r.clients.Sum() + r.responses.Sum() + r.tombstones.Sum() }

// Client returns the registered client with the given ID, and reports whether it exists.
func (r *Registry) Client(id uint64) (*Client, bool) { return r.clients.Get(id) }

// Verifier returns the verifier of a registered or expired client.
func (r *Registry) Verifier(id uint64) (Verifier, bool) {
	if c, ok := r.clients.Get(id); ok {
		return c.Verifier, true
	}
	if t, ok := r.tombstones.Get(id); ok {
		return t.Verifier, true
	}
	return Verifier{}, false
}

// EachClient calls f for each client in ID order, starting at the given ID, until f returns false.
func (r *Registry) EachClient(from uint64, f func(*Client) bool) { r.clients.Ascend(from, f) }

// Tombstone returns the tombstone of a client, and reports whether it exists. The caller must not
// modify it.
func (r *Registry) Tombstone(id uint64) (*Tombstone, bool) { return r.tombstones.Get(id) }

// EachAnswer calls f for each stored response of a registered client, starting at the given sequence
// number, until f returns false. The size is the response's quota usage.
func (r *Registry) EachAnswer(id, from uint64, f func(seq uint64, outcome Outcome, size, term uint64) bool) {
	r.responses.Ascend(responseKey{id, from}, func(a *storedResponse) bool {
		return a.client == id && f(a.seq, a.outcome, a.size(), a.term)
	})
}

// Stored returns the stored decision for a duplicate request, if the verifier and fingerprint
// match. A stored response never changes, so a node may replay it without a log entry. However, a
// node must not reject a request without a log entry, because the node's state may be out of date.
// The fingerprint function is called only if a response is found.
func (r *Registry) Stored(id uint64, v Verifier, seq uint64, fingerprint func() Fingerprint) (Decision, bool) {
	a, ok := r.responses.Get(responseKey{id, seq})
	if !ok {
		a, ok = r.inherited(id, seq)
	}
	if !ok || a.dropped {
		return Decision{}, false
	}
	if own, _ := r.Verifier(id); own != v || a.fingerprint != fingerprint() {
		return Decision{}, false
	}
	return a.replay(a.fingerprint), true
}

// inherited returns a response that a predecessor cluster stored for the client. Such responses are
// kept in the client's tombstone.
func (r *Registry) inherited(id, seq uint64) (*storedResponse, bool) {
	t, ok := r.tombstones.Get(id)
	if !ok {
		return nil, false
	}
	i, ok := slices.BinarySearchFunc(t.responses, seq, func(a storedResponse, seq uint64) int { return cmp.Compare(a.seq, seq) })
	if !ok {
		return nil, false
	}
	return &t.responses[i], true
}
