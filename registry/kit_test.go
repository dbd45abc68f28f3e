package registry

import (
	"bytes"
	"crypto/sha256"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/cow"
)

// testLimits returns limits that are small enough for hand-written tests to reach.
func testLimits() Limits {
	return Limits{MaxClients: 4, Window: 8, DefaultTTL: 100, MinTTL: 10, MaxTTL: 1000,
		ClientResponseBytes: 4096, TotalResponseBytes: 16384, TombstoneRetention: 500, MaxTombstones: 4}
}

// verifierOf returns a distinct verifier for each text.
func verifierOf(text string) Verifier { return sha256.Sum256([]byte(text)) }

// fingerprintOf returns a distinct fingerprint for each text.
func fingerprintOf(text string) (f Fingerprint) {
	sum := sha256.Sum256([]byte(text))
	f[0] = 1
	copy(f[1:], sum[:])
	return f
}

// fakeCommand returns a preset response and counts the calls to Evaluate, Keep and Discard.
type fakeCommand struct {
	fingerprint              Fingerprint
	fails                    bool
	response                 []byte
	evaluated, kept, dropped int
}

func (c *fakeCommand) Fingerprint() Fingerprint { return c.fingerprint }

func (c *fakeCommand) Evaluate() (Outcome, []byte) {
	c.evaluated++
	if c.fails {
		return NotApplied, c.response
	}
	return Applied, c.response
}

func (c *fakeCommand) Keep()    { c.kept++ }
func (c *fakeCommand) Discard() { c.dropped++ }

// checkSettled fails the test unless each evaluation was either kept or discarded, exactly once.
func (c *fakeCommand) checkSettled(t require.TestingT) {
	require.Equal(t, c.evaluated, c.kept+c.dropped, "an evaluation must be kept or discarded, once")
}

// request applies one request as if it were the only one in a log entry.
func request(r *Registry, at LogPosition, lim Limits, id uint64, v Verifier, seq uint64, p Progress, cmd Command) Decision {
	s, gone := r.Open(id, v)
	if s == nil {
		return r.OutcomeOf(at, gone, id, seq, p.First)
	}
	defer s.End()
	return s.Request(at, lim, seq, p, cmd)
}

// cancel cancels the request with the given sequence number.
func cancel(r *Registry, at LogPosition, id uint64, v Verifier, seq uint64, p Progress, f Fingerprint) Decision {
	s, gone := r.Open(id, v)
	if s == nil {
		return r.OutcomeOf(at, gone, id, seq, p.First)
	}
	defer s.End()
	return s.Cancel(at, seq, p, f)
}

// keepalive applies a keep-alive.
func keepalive(r *Registry, at LogPosition, id uint64, v Verifier, p Progress) Decision {
	s, gone := r.Open(id, v)
	if s == nil {
		return gone
	}
	defer s.End()
	return s.Keepalive(at, p)
}

// nextDue returns the client or tombstone with the earliest deadline, which may be in the future.
func nextDue(r *Registry, limits Limits) (Due, bool) {
	client, hasClient := r.NextClientDue()
	tombstone, hasTombstone := r.NextTombstoneDue(limits)
	switch {
	case hasClient && hasTombstone && tombstone.before(client):
		return tombstone, true
	case hasClient:
		return client, true
	case hasTombstone:
		return tombstone, true
	}
	return Due{}, false
}

// before reports whether item a is removed earlier than item b.
func (a Due) before(b Due) bool {
	switch {
	case a.Deadline != b.Deadline:
		return a.Deadline < b.Deadline
	case a.Kind != b.Kind:
		return a.Kind < b.Kind
	}
	return a.ID < b.ID
}

// removeDue removes expired items, as applying a log entry does. The budget argument caps their
// number. The function f is called before each removal.
func removeDue(r *Registry, lim Limits, now, budget uint64, f func(Due)) {
	for ; budget > 0; budget-- {
		d, ok := nextDue(r, lim)
		if !ok || d.Deadline > now {
			break
		}
		f(d)
		r.RemoveDue(d, now)
	}
	r.DropExcess(lim, budget)
}

// reload builds a new registry from the snapshot records of r.
func reload(t require.TestingT, r *Registry) *Registry {
	back := New()
	back.SetLastID(r.LastID())
	r.Records(func(kind byte, rec cow.Record) bool {
		require.NoError(t, back.Load(kind, rec.Append(nil)))
		return true
	})
	return back
}

// checkInvariants recomputes all derived indexes and totals from the records, and compares them
// with the values that the registry holds.
func checkInvariants(t require.TestingT, r *Registry) {
	var sum, total uint64
	r.Records(func(kind byte, rec cow.Record) bool {
		sum += cow.Hash(kind, rec.Append(nil))
		return true
	})
	require.Equal(t, sum, r.Digest(), "the digest isn't the sum of the records (G6)")
	verifiers := 0
	r.clients.Scan(func(c *Client) bool {
		total += checkClient(t, r, c)
		verifiers++
		return true
	})
	require.Equal(t, total, r.ResponseBytes(), "total bytes of stored responses")
	r.tombstones.Scan(func(d *Tombstone) bool {
		checkTombstone(t, r, d)
		verifiers++
		return true
	})
	require.Equal(t, r.clients.Len(), r.clientsByDeadline.Len(), "clients by deadline")
	require.Equal(t, r.tombstones.Len(), r.tombstonesByAge.Len(), "tombstones by age")
	require.Equal(t, verifiers, r.verifiers.Len(), "verifiers of clients and tombstones")
}

// checkClient checks one client's derived fields and returns the total size of its stored
// responses.
func checkClient(t require.TestingT, r *Registry, c *Client) (size uint64) {
	var count uint64
	next := c.First
	r.responses.Scan(func(a *storedResponse) bool {
		if a.client != c.ID {
			return true
		}
		require.GreaterOrEqual(t, a.seq, c.First, "a response below the first outstanding sequence")
		require.Less(t, a.seq-c.First, c.Window, "a response beyond the window")
		if a.seq == next {
			next++
		}
		count, size = count+1, size+a.size()
		return true
	})
	require.Equal(t, count, c.Responses(), "responses of client %d", c.ID)
	require.Equal(t, size, c.ResponseBytes(), "bytes of client %d", c.ID)
	if c.Ordered {
		require.Equal(t, next, c.next, "next sequence of ordered client %d", c.ID)
	}
	_, ok := r.clientsByDeadline.Get(timedID{c.LastActive + c.TTL, c.ID})
	require.True(t, ok, "client %d is missing from the expiry index", c.ID)
	ref, ok := r.verifiers.Get(verifierRef{verifier: c.Verifier})
	require.True(t, ok && ref.id == c.ID, "verifier of client %d", c.ID)
	return size
}

func checkTombstone(t require.TestingT, r *Registry, d *Tombstone) {
	_, alive := r.clients.Get(d.ID)
	require.False(t, alive, "client %d is registered but also has a tombstone", d.ID)
	_, ok := r.tombstonesByAge.Get(timedID{d.Since, d.ID})
	require.True(t, ok, "tombstone %d is missing from the expiry index", d.ID)
	ref, ok := r.verifiers.Get(verifierRef{verifier: d.Verifier})
	require.True(t, ok && ref.id == d.ID, "verifier of tombstone %d", d.ID)
	require.False(t, bytes.HasSuffix(d.Applied, []byte{0}), "zeros at the end of tombstone %d", d.ID)
}

// mustRegister registers a client whose verifier is derived from text, and returns the client's ID.
func mustRegister(t testing.TB, r *Registry, at LogPosition, lim Limits, text string) uint64 {
	t.Helper()
	d := r.Register(at, lim, Registration{Verifier: verifierOf(text)})
	require.Equal(t, Done, d.Code)
	return d.Client.ID
}
