package fsm

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/registry"
)

// Regression test for a dragonboat bug (TestSessionSaveOrderWithEviction): snapshots lost the
// session eviction order, so replicas evicted different sessions. kvonce never evicts clients. When
// the client table is full, new registrations are rejected, and the expiry order survives a
// snapshot.
func TestBugR15FullClientTableAfterSnapshot(t *testing.T) {
	a := &world{t: t, s: stateWithLowLimits(t)}
	for n := range uint64(3) {
		a.time = 100 * n
		a.register(n + 1)
	}
	a.time = 1000
	keepalive := &Entry{Time: a.time, Keepalives: []Keepalive{{Client: 1, Verifier: verifierOf(1), Progress: registry.Progress{First: 1}}}}
	a.apply(keepalive)
	b := &world{t: t, s: restored(t, snapshotOf(t, a.s))}
	for _, at := range []uint64{1000, 2900, 3100, 3200, 4100} {
		var results []Result
		for _, w := range []*world{a, b} {
			w.time = at
			results = append(results, w.apply(&Entry{Items: []Item{{Kind: ItemRegister, Register: registry.Registration{Verifier: verifierOf(10 + at)}}}})[0])
		}
		require.Equal(t, results[0], results[1], "at %d", at)
		require.Equal(t, a.s.Digest(), b.s.Digest(), "at %d", at)
		_, touched := a.s.Registry().Client(1)
		_, idle := a.s.Registry().Client(2)
		require.Equal(t, at < 3100, idle, "at %d", at)
		require.Equal(t, a.s.Time() < 4000, touched, "at %d: a client that sent a keep-alive expires later", at)
		if at < 3100 {
			require.Equal(t, registry.ClientsFull, results[0].Code, "no client is evicted for a new one")
		}
	}
}

// Regression test for bugs in other systems, where every node panicked on an entry written by a
// later version (consul #633, #3985) or on an entry too large for the store (vault #13281, #13282,
// #13286).
func TestBugS15I1EntryFromAnotherVersionCausesNoPanic(t *testing.T) {
	a, b := stateWithLowLimits(t), stateWithLowLimits(t)
	large := (&Entry{Items: []Item{{Kind: ItemUnregistered, Command: opCommand(put("k", string(make([]byte, 3*mib)))).Encode()}}}).Encode(nil)
	later := (&Entry{Items: []Item{{Kind: 63, Command: []byte("of a later version")}}}).Encode(nil)
	for _, e := range [][]byte{{}, {0xff}, bytes.Repeat([]byte{0xff}, 4096), later, large} {
		ra, errA := a.Apply(a.Index()+1, 1, e)
		rb, errB := b.Apply(b.Index()+1, 1, e)
		require.Equal(t, errA, errB)
		require.Equal(t, ra, rb)
		require.Equal(t, a.Digest(), b.Digest())
		require.Zero(t, a.Keys(), "nothing took effect")
		if errA == nil {
			require.NotEqual(t, NoFailure, responseOf(t, ra[0]).Failure)
		}
	}
}
