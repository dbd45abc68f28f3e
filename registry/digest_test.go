package registry

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/canon/canontest"
	"github.com/kvonce/kvonce/internal/state/cow"
)

// derived lists the fields that are not encoded, because they are recomputed when a snapshot is
// loaded.
var derived = map[string]bool{"Client.next": true, "Client.responses": true, "Client.responseBytes": true}

func sampleClient() *Client {
	return &Client{ID: 3, Verifier: verifierOf("a"), Name: "worker", TTL: 50, LastActive: 9, First: 2, Window: 8, Ordered: true, next: 2}
}

func sampleResponse() *storedResponse {
	return &storedResponse{client: 3, seq: 4, fingerprint: fingerprintOf("x"), kind: executed, outcome: Applied, index: 7, term: 2, bytes: []byte("one")}
}

func sampleTombstone() *Tombstone {
	return &Tombstone{ID: 4, Verifier: verifierOf("b"), First: 2, Applied: []byte{5, 1}, Reason: ReasonIdle, Since: 8}
}

// TestG6DigestCoversEveryField uses reflection to change each field of each kind of record. It
// fails if a field is added but not encoded.
func TestG6DigestCoversEveryField(t *testing.T) {
	checkFields(t, sampleClient, (*Client).Append)
	checkFields(t, sampleResponse, (*storedResponse).Append)
	checkFields(t, sampleTombstone, (*Tombstone).Append)
}

func checkFields[T any](t *testing.T, sample func() *T, encode func(*T, []byte) []byte) {
	t.Helper()
	canontest.EachField(t, sample, func(name string, changed *T) {
		same := cow.Hash(1, encode(sample(), nil)) == cow.Hash(1, encode(changed, nil))
		require.Equal(t, derived[name], same, "field %s and the digest", name)
	})
}

// TestG6RecordsSurviveASnapshot checks that every field survives encoding and decoding.
func TestG6RecordsSurviveASnapshot(t *testing.T) {
	r := canon.NewReader(sampleClient().Append(nil))
	require.Equal(t, sampleClient(), decodeClient(r))
	require.NoError(t, r.Done())
	r = canon.NewReader(sampleResponse().Append(nil))
	require.Equal(t, sampleResponse(), decodeResponse(r))
	require.NoError(t, r.Done())
	r = canon.NewReader(sampleTombstone().Append(nil))
	require.Equal(t, sampleTombstone(), decodeTombstone(r))
	require.NoError(t, r.Done())
	restored := &Tombstone{ID: 3, First: 2, Reason: ReasonRestored, responses: []storedResponse{*sampleResponse()}}
	r = canon.NewReader(restored.Append(nil))
	require.Equal(t, restored, decodeTombstone(r))
	require.NoError(t, r.Done())
}

// Record kinds must be distinct, because the digest uses them to distinguish tables, and the expiry
// order uses them to break ties.
func TestRecordKindsAreDistinct(t *testing.T) {
	require.Less(t, KindClient, KindTombstone)
	record := sampleClient().Append(nil)
	seen := map[uint64]int{}
	for _, kind := range []int{KindClient, KindTombstone, KindResponse} {
		seen[cow.Hash(byte(kind), record)]++
	}
	require.Len(t, seen, 3)
}

// registryWithClient returns a registry that has client 3 and accepts records with IDs up to 1000.
func registryWithClient(t testing.TB) *Registry {
	r := New()
	r.SetLastID(1000)
	require.NoError(t, r.Load(KindClient, sampleClient().Append(nil)))
	return r
}

// Load rejects records that a correct registry could never have written.
func TestLoadRejectsInvalidRecords(t *testing.T) {
	client := func(f func(*Client)) (byte, []byte) {
		c := sampleClient()
		c.ID, c.Verifier = 5, verifierOf("c")
		f(c)
		return KindClient, c.Append(nil)
	}
	stored := func(f func(*storedResponse)) (byte, []byte) {
		a := sampleResponse()
		f(a)
		return KindResponse, a.Append(nil)
	}
	tomb := func(f func(*Tombstone)) (byte, []byte) {
		d := sampleTombstone()
		f(d)
		return KindTombstone, d.Append(nil)
	}
	type record struct {
		kind  byte
		bytes []byte
	}
	of := func(kind byte, bytes []byte) record { return record{kind, bytes} }
	for name, rec := range map[string]record{
		"client 0":                  of(client(func(c *Client) { c.ID = 0 })),
		"client twice":              of(client(func(c *Client) { c.ID = 3 })),
		"client out of order":       of(client(func(c *Client) { c.ID = 2 })),
		"client beyond counter":     of(client(func(c *Client) { c.ID = 1001 })),
		"client's verifier used":    of(client(func(c *Client) { c.Verifier = verifierOf("a") })),
		"client with First 0":       of(client(func(c *Client) { c.First = 0 })),
		"client with First 2^63":    of(client(func(c *Client) { c.First = MaxSequence + 1 })),
		"client without window":     of(client(func(c *Client) { c.Window = 0 })),
		"window too large":          of(client(func(c *Client) { c.Window = MaxWindow + 1 })),
		"client without ttl":        of(client(func(c *Client) { c.TTL = 0 })),
		"deadline overflows":        of(client(func(c *Client) { c.TTL = 1<<64 - 2 })),
		"name too long":             of(client(func(c *Client) { c.Name = string(make([]byte, MaxNameBytes+1)) })),
		"response without client":   of(stored(func(a *storedResponse) { a.client = 4 })),
		"response below First":      of(stored(func(a *storedResponse) { a.seq = 1 })),
		"response beyond window":    of(stored(func(a *storedResponse) { a.seq = 10 })),
		"response of kind 0":        of(stored(func(a *storedResponse) { a.kind = 0 })),
		"response of kind 4":        of(stored(func(a *storedResponse) { a.kind = 4 })),
		"response refused":          of(stored(func(a *storedResponse) { a.outcome = Refused })),
		"response without outcome":  of(stored(func(a *storedResponse) { a.outcome = 0 })),
		"dropped but has bytes":     of(stored(func(a *storedResponse) { a.dropped = true })),
		"cancelled and applied":     of(stored(func(a *storedResponse) { a.kind, a.bytes = cancelled, nil })),
		"cancelled with bytes":      of(stored(func(a *storedResponse) { a.kind, a.outcome = cancelled, NotApplied })),
		"too large, no limit":       of(stored(func(a *storedResponse) { a.kind, a.outcome, a.bytes = tooLarge, NotApplied, nil })),
		"tombstone of a client":     of(tomb(func(d *Tombstone) { d.ID = 3 })),
		"tombstone 0":               of(tomb(func(d *Tombstone) { d.ID = 0 })),
		"tombstone 1001":            of(tomb(func(d *Tombstone) { d.ID = 1001 })),
		"tombstone verifier used":   of(tomb(func(d *Tombstone) { d.Verifier = verifierOf("a") })),
		"tombstone with First 0":    of(tomb(func(d *Tombstone) { d.First = 0 })),
		"unknown tombstone reason":  of(tomb(func(d *Tombstone) { d.Reason = 4 })),
		"tombstone with zeros":      of(tomb(func(d *Tombstone) { d.Applied = []byte{1, 0} })),
		"another client's response": of(tomb(func(d *Tombstone) { d.Reason, d.responses = ReasonRestored, []storedResponse{*sampleResponse()} })),
		"response without restore": of(tomb(func(d *Tombstone) {
			d.responses = []storedResponse{{client: d.ID, seq: 4, kind: cancelled, outcome: NotApplied}}
		})),
		"responses out of order": of(tomb(func(d *Tombstone) {
			a := storedResponse{client: d.ID, seq: 4, kind: cancelled, outcome: NotApplied}
			d.Reason, d.responses = ReasonRestored, []storedResponse{a, a}
		})),
		"tombstone too wide": of(tomb(func(d *Tombstone) { d.Applied = append(make([]byte, MaxWindow/8+1), 1) })),
		"unknown kind":       {99, nil},
		"empty record":       {KindClient, nil},
	} {
		require.Error(t, registryWithClient(t).Load(rec.kind, rec.bytes), name)
	}
}

func TestLoadRejectsDuplicateRecords(t *testing.T) {
	for kind, rec := range map[byte][]byte{KindResponse: sampleResponse().Append(nil), KindTombstone: sampleTombstone().Append(nil)} {
		r := registryWithClient(t)
		require.NoError(t, r.Load(kind, rec))
		require.Error(t, r.Load(kind, rec), "a record of kind %d twice", kind)
		require.Error(t, r.Load(kind, append(rec, 0)), fmt.Sprintf("bytes after a record of kind %d", kind))
	}
}
