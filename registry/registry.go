package registry

import (
	"bytes"

	"github.com/kvonce/kvonce/internal/state/cow"
)

// Registry holds clients, their stored responses and tombstones. Create one with [New].
type Registry struct {
	// lastID is at least the ID of every client and tombstone.
	lastID uint64
	// An ID is in clients or in tombstones, but never in both.
	clients    cow.Table[uint64, *Client]
	tombstones cow.Table[uint64, *Tombstone]
	// Every response belongs to a registered client.
	responses cow.Table[responseKey, *storedResponse]

	// The indexes and totals are derived from the tables, so a snapshot omits them.
	verifiers         cow.Index[verifierRef] // one entry for each client and each tombstone
	clientsByDeadline cow.Index[timedID]     // one entry for each client
	tombstonesByAge   cow.Index[timedID]     // one entry for each tombstone, at its creation time
	users             cow.Index[userSlots]   // one entry for each user who occupies an ordinary slot
	reservedSlots     uint64                 // the number of clients in reserved slots
	responseBytes     uint64                 // the sum of the sizes in the responses table
}

// verifierRef maps a verifier to the ID of its client or tombstone. The index compares only the
// verifier, so a lookup needs no ID.
type verifierRef struct {
	verifier Verifier
	id       uint64
}

// timedID is an index entry that orders client IDs by a cluster time.
type timedID struct{ time, id uint64 }

func (a timedID) less(b timedID) bool {
	if a.time != b.time {
		return a.time < b.time
	}
	return a.id < b.id
}

// New returns an empty registry.
func New() *Registry {
	byID := func(a, b uint64) bool { return a < b }
	return &Registry{
		clients:    cow.NewTable[uint64, *Client](KindClient, byID),
		responses:  cow.NewTable[responseKey, *storedResponse](KindResponse, responseKey.less),
		tombstones: cow.NewTable[uint64, *Tombstone](KindTombstone, byID),
		verifiers: cow.NewIndex(func(a, b verifierRef) bool {
			return bytes.Compare(a.verifier[:], b.verifier[:]) < 0
		}),
		clientsByDeadline: cow.NewIndex(timedID.less),
		tombstonesByAge:   cow.NewIndex(timedID.less),
		users:             newUserSlots(),
	}
}

// Copy returns an independent copy of the registry in O(1).
func (r *Registry) Copy() *Registry {
	copied := *r
	copied.clients = r.clients.Copy()
	copied.responses = r.responses.Copy()
	copied.tombstones = r.tombstones.Copy()
	copied.verifiers = r.verifiers.Copy()
	copied.clientsByDeadline = r.clientsByDeadline.Copy()
	copied.tombstonesByAge = r.tombstonesByAge.Copy()
	copied.users = r.users.Copy()
	return &copied
}

// LastID returns the most recently issued client ID.
func (r *Registry) LastID() uint64 { return r.lastID }

// Clients returns the number of clients.
func (r *Registry) Clients() int { return r.clients.Len() }

// Tombstones returns the number of tombstones.
func (r *Registry) Tombstones() int { return r.tombstones.Len() }

// Responses returns the number of stored responses.
func (r *Registry) Responses() int { return r.responses.Len() }

// ResponseBytes returns the quota usage of all stored responses.
func (r *Registry) ResponseBytes() uint64 { return r.responseBytes }

// Digest returns the sum of the hashes of all records. It excludes the client ID counter.
func (r *Registry) Digest() uint64 { return r.clients.Sum() + r.responses.Sum() + r.tombstones.Sum() }

// Client returns the registered client with the given ID, and reports whether it exists.
func (r *Registry) Client(id uint64) (*Client, bool) { return r.clients.Get(id) }

// Verifier returns the verifier of a registered or expired client.
func (r *Registry) Verifier(id uint64) (Verifier, bool) {
	if client, ok := r.clients.Get(id); ok {
		return client.Verifier, true
	}
	if tombstone, ok := r.tombstones.Get(id); ok {
		return tombstone.Verifier, true
	}
	return Verifier{}, false
}

// EachClient calls f for each client in ID order, starting at the given ID, until f returns false.
func (r *Registry) EachClient(from uint64, f func(*Client) bool) { r.clients.Ascend(from, f) }

// Tombstone returns the tombstone of a client, and reports whether it exists. The caller must not
// modify it.
func (r *Registry) Tombstone(id uint64) (*Tombstone, bool) { return r.tombstones.Get(id) }

// EachResponse calls f for each stored response of a registered client, starting at the given
// sequence number, until f returns false. The size is the response's quota usage.
func (r *Registry) EachResponse(id, from uint64, f func(seq uint64, outcome Outcome, size, term uint64) bool) {
	r.responses.Ascend(responseKey{id, from}, func(response *storedResponse) bool {
		if response.client != id {
			return false
		}
		return f(response.seq, response.outcome, response.size(), response.term)
	})
}

// responsesOf returns a client's stored responses in a range. It iterates over the responses rather
// than over the range, because the window bounds the number of responses, whereas the range may be
// huge.
func (r *Registry) responsesOf(id uint64, sequences Range) []*storedResponse {
	return r.responses.Between(responseKey{id, sequences.Low}, responseKey{id, sequences.High})
}

// Stored returns the stored decision for a duplicate request, if the verifier and fingerprint
// match. A stored outcome never changes, so a node may replay it without a log entry. However, a
// node must not reject a request without a log entry, because the node's state may be out of date.
// That includes a request whose response has been dropped, so Stored does not report one. The
// fingerprint function is called only if a response is found.
func (r *Registry) Stored(id uint64, verifier Verifier, seq uint64, fingerprint func() Fingerprint) (Decision, bool) {
	response, found := r.findResponse(id, seq)
	if !found || response.dropped {
		return Decision{}, false
	}
	registeredVerifier, _ := r.Verifier(id)
	isRetry := verifier == registeredVerifier && fingerprint() == response.fingerprint
	if !isRetry {
		return Decision{}, false
	}
	return response.replayed(), true
}

// findResponse also looks in the client's tombstone, because [Registry.Restore] moves responses
// there.
func (r *Registry) findResponse(id, seq uint64) (*storedResponse, bool) {
	if response, ok := r.responses.Get(responseKey{id, seq}); ok {
		return response, true
	}
	if tombstone, ok := r.tombstones.Get(id); ok {
		return tombstone.response(seq)
	}
	return nil, false
}
