package registry

import (
	"fmt"

	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/cow"
)

// Records calls f for every record, in the order that Load expects, until f returns false.
func (r *Registry) Records(f func(kind byte, rec cow.Record) bool) {
	more := true
	r.clients.Scan(func(c *Client) bool { more = f(KindClient, c); return more })
	if more {
		r.responses.Scan(func(a *storedResponse) bool { more = f(KindAnswer, a); return more })
	}
	if more {
		r.tombstones.Scan(func(t *Tombstone) bool { more = f(KindTombstone, t); return more })
	}
}

// SetLastID sets the client ID counter. Call it before Load.
func (r *Registry) SetLastID(id uint64) { r.lastID = id }

// Load adds a snapshot record to the registry. It rejects records that violate an invariant.
func (r *Registry) Load(kind byte, record []byte) error {
	in := canon.NewReader(record)
	var load func() error
	switch kind {
	case KindClient:
		c := decodeClient(in)
		load = func() error { return r.loadClient(c) }
	case KindAnswer:
		a := decodeResponse(in)
		load = func() error { return r.loadAnswer(a) }
	case KindTombstone:
		t := decodeTombstone(in)
		load = func() error { return r.loadTombstone(t) }
	default:
		return fmt.Errorf("unknown registry record kind %d", kind)
	}
	if err := in.Done(); err != nil {
		return fmt.Errorf("record of kind %d: %w", kind, err)
	}
	return load()
}

func (r *Registry) loadClient(c *Client) error {
	if c.ID == 0 || c.ID > r.lastID || !c.valid() {
		return fmt.Errorf("client %d exceeds the last issued ID %d or has values out of range", c.ID, r.lastID)
	}
	if !r.clients.Push(c.ID, c) {
		return fmt.Errorf("client %d is duplicated or out of order", c.ID)
	}
	r.occupySlot(c)
	r.due.Add(timedID{c.deadline(), c.ID})
	return r.loadVerifier(c.Verifier, c.ID)
}

// valid reports whether the client's fields are in range and its deadline does not overflow.
func (c *Client) valid() bool {
	return c.First >= 1 && c.First <= MaxSequence && c.Window >= 1 && c.Window <= MaxWindow &&
		c.TTL >= 1 && c.deadline() >= c.TTL
}

func (r *Registry) loadAnswer(a *storedResponse) error {
	c, ok := r.clients.Get(a.client)
	if !ok || a.seq < c.First || a.seq-c.First >= c.Window || a.seq > MaxSequence {
		return fmt.Errorf("response (client %d, sequence %d) has no client or is outside its window", a.client, a.seq)
	}
	if !r.responses.Push(responseKey{a.client, a.seq}, a) {
		return fmt.Errorf("response (client %d, sequence %d) is duplicated or out of order", a.client, a.seq)
	}
	o := r.open(c)
	o.account(+1, a.size())
	o.findNext()
	o.End()
	return nil
}

func (r *Registry) loadTombstone(t *Tombstone) error {
	_, alive := r.clients.Get(t.ID)
	if alive || t.ID == 0 || t.ID > r.lastID {
		return fmt.Errorf("tombstone %d belongs to a registered client or exceeds the last issued ID %d", t.ID, r.lastID)
	}
	if !r.tombstones.Push(t.ID, t) {
		return fmt.Errorf("tombstone %d is duplicated or out of order", t.ID)
	}
	r.tombstonesByAge.Add(timedID{t.Since, t.ID})
	return r.loadVerifier(t.Verifier, t.ID)
}

func (r *Registry) loadVerifier(v Verifier, id uint64) error {
	if other, taken := r.verifiers.Get(verifierRef{verifier: v}); taken {
		return fmt.Errorf("clients %d and %d have the same verifier", other.id, id)
	}
	r.verifiers.Add(verifierRef{v, id})
	return nil
}
