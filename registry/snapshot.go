package registry

import (
	"fmt"

	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/cow"
)

// Records calls f for every record, in the order that Load expects, until f returns false.
func (r *Registry) Records(f func(kind byte, rec cow.Record) bool) {
	wantsMore := true
	visit := func(kind byte, record cow.Record) bool {
		wantsMore = wantsMore && f(kind, record)
		return wantsMore
	}
	r.clients.Scan(func(client *Client) bool { return visit(KindClient, client) })
	r.responses.Scan(func(response *storedResponse) bool { return visit(KindResponse, response) })
	r.tombstones.Scan(func(tombstone *Tombstone) bool { return visit(KindTombstone, tombstone) })
}

// SetLastID sets the client ID counter. Call it before Load.
func (r *Registry) SetLastID(id uint64) { r.lastID = id }

// Load adds a snapshot record to the registry. It rejects records that violate an invariant.
func (r *Registry) Load(kind byte, record []byte) error {
	in := canon.NewReader(record)
	var load func() error // runs only if the whole record has been decoded without an error
	switch kind {
	case KindClient:
		client := decodeClient(in)
		load = func() error { return r.loadClient(client) }
	case KindResponse:
		response := decodeResponse(in)
		load = func() error { return r.loadResponse(response) }
	case KindTombstone:
		tombstone := decodeTombstone(in)
		load = func() error { return r.loadTombstone(tombstone) }
	default:
		return fmt.Errorf("unknown registry record kind %d", kind)
	}
	if err := in.Done(); err != nil {
		return fmt.Errorf("record of kind %d: %w", kind, err)
	}
	return load()
}

// hasIssued reports whether the counter has produced the ID.
func (r *Registry) hasIssued(id uint64) bool { return id >= 1 && id <= r.lastID }

func (r *Registry) loadClient(client *Client) error {
	if !r.hasIssued(client.ID) || !client.valid() {
		return fmt.Errorf("client %d exceeds the last issued ID %d or has values out of range", client.ID, r.lastID)
	}
	isInOrder := r.clients.Push(client.ID, client)
	if !isInOrder {
		return fmt.Errorf("client %d is duplicated or out of order", client.ID)
	}
	r.occupySlot(client)
	r.clientsByDeadline.Add(timedID{client.deadline(), client.ID})
	return r.loadVerifier(client.Verifier, client.ID)
}

func (r *Registry) loadResponse(response *storedResponse) error {
	client, isRegistered := r.clients.Get(response.client)
	if !isRegistered || !client.isInWindow(response.seq) {
		return fmt.Errorf("response (client %d, sequence %d) has no client or is outside its window",
			response.client, response.seq)
	}
	isInOrder := r.responses.Push(response.key(), response)
	if !isInOrder {
		return fmt.Errorf("response (client %d, sequence %d) is duplicated or out of order",
			response.client, response.seq)
	}
	// Recompute the client's fields that a snapshot omits.
	open := r.open(client)
	open.countResponse(response)
	open.advanceNext()
	open.End()
	return nil
}

func (r *Registry) loadTombstone(tombstone *Tombstone) error {
	_, isRegistered := r.clients.Get(tombstone.ID)
	if isRegistered || !r.hasIssued(tombstone.ID) {
		return fmt.Errorf("tombstone %d belongs to a registered client or exceeds the last issued ID %d",
			tombstone.ID, r.lastID)
	}
	isInOrder := r.tombstones.Push(tombstone.ID, tombstone)
	if !isInOrder {
		return fmt.Errorf("tombstone %d is duplicated or out of order", tombstone.ID)
	}
	r.tombstonesByAge.Add(timedID{tombstone.Since, tombstone.ID})
	return r.loadVerifier(tombstone.Verifier, tombstone.ID)
}

func (r *Registry) loadVerifier(verifier Verifier, id uint64) error {
	if owner, isTaken := r.verifiers.Get(verifierRef{verifier: verifier}); isTaken {
		return fmt.Errorf("clients %d and %d have the same verifier", owner.id, id)
	}
	r.verifiers.Add(verifierRef{verifier, id})
	return nil
}
