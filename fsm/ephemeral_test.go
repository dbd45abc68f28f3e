package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/registry"
)

// owner is a registered test client that assigns its own sequence numbers.
type owner struct {
	w           *world
	n, id, last uint64
}

func (w *world) newOwner(n, ttl uint64) *owner {
	r := w.apply(&Entry{Items: []Item{{Kind: ItemRegister, Register: registry.Registration{Verifier: verifierOf(n), TTL: ttl}}}})
	require.NotNil(w.t, r[0].Client)
	return &owner{w: w, n: n, id: r[0].Client.ID}
}

func (o *owner) entry(c *Command) *Entry {
	o.last++
	return &Entry{Items: []Item{{Kind: ItemGroup, Group: Group{Client: o.id, Verifier: verifierOf(o.n), Requests: []Request{{
		Seq: o.last, Progress: registry.Progress{First: o.last}, Salt: []byte("saltsalt"), Command: c.Encode()}}}}}}
}

func (o *owner) closing() *Entry {
	return &Entry{Items: []Item{{Kind: ItemClose, Close: Close{Client: o.id, Verifier: verifierOf(o.n), First: o.last + 1}}}}
}

func (o *owner) do(ops ...Op) *Response {
	return responseOf(o.w.t, o.w.apply(o.entry(txnOf(ops...)))[0])
}

func ephemeral(key, value string) Op {
	return Op{Kind: PutEphemeral, Key: []byte(key), Value: []byte(value)}
}

func TestEphemeralKeysAreDeletedWhenClientClosesOrExpires(t *testing.T) {
	w := newLevel3World(t)
	closes, expires := w.newOwner(1, 60_000), w.newOwner(2, 5000)
	closes.do(ephemeral("closed", "v"), ephemeral("taken", "v"), ephemeral("made-permanent", "v"), ephemeral("counter", "1"))
	expires.do(ephemeral("taken", "w"), put("made-permanent", "w"), increment("counter", 1))
	kv, _ := w.s.Read([]byte("closed"))
	require.Zero(t, kv.TTL)
	w.s = restored(t, snapshotOf(t, w.s))

	wrong := closes.closing()
	wrong.Items[0].Close.Verifier = verifierOf(99)
	w.apply(wrong)
	require.Empty(t, w.events(), "only the client itself can close")
	w.apply(closes.closing())
	require.Equal(t, []string{"delete closed=", "delete counter="}, w.events())
	require.Empty(t, w.advanceTime(4999))
	require.Equal(t, []string{"expire taken="}, w.advanceTime(1))
	require.Equal(t, "w", w.value("made-permanent"))
	require.Zero(t, w.s.keys.owners.Len())
}

func TestEphemeralKeysNeedAClientAndLevel3(t *testing.T) {
	old := newWorld(t)
	for _, kind := range []Kind{PutEphemeral, JoinLock, TryLock, CheckLock} {
		c := txnOf(Op{Kind: kind, Key: []byte("k")})
		require.EqualValues(t, 3, c.Level())
		require.Equal(t, UnknownCommand, old.run(c).Failure)
	}
	w := newLevel3World(t)
	w.newOwner(1, 5000).do(put("k", "v"))
	require.Equal(t, InvalidCommand, w.run(opCommand(ephemeral("k", "v"))).Failure)
	require.Equal(t, InvalidCommand, w.run(txnOf(Op{Kind: JoinLock, Key: []byte("k")})).Failure)
}

func TestEphemeralLimitCountsOnlyLiveKeys(t *testing.T) {
	w := newLevel3World(t, Change{EphemeralKeys, 2})
	o := w.newOwner(1, 5000)
	require.Equal(t, NoFailure, o.do(ephemeral("a", "1"), ephemeral("b", "1"), ephemeral("a", "2")).Failure)
	require.Equal(t, failed(EphemeralFull, 2, "ephemeral"), o.do(ephemeral("c", "1")))
	for i := range 100 {
		require.Equal(t, NoFailure, o.do(removeRange("", ""), ephemeral(fmt.Sprint(i), "v")).Failure)
		require.LessOrEqual(t, w.s.keys.owners.Len(), 3, "stale index entries are bounded")
	}
	// This transaction makes the index entry for key "99" stale. It then fails, and the rollback
	// restores the key.
	require.Equal(t, EphemeralFull, o.do(remove("99"), ephemeral("x", ""), ephemeral("y", ""), ephemeral("z", "")).Failure)
	w.apply(o.closing())
	require.Equal(t, []string{"delete 99="}, w.events())
}

func TestExpiringClientsShareTheRemovalBudget(t *testing.T) {
	w := newLevel3World(t, Change{RemovalsPerEntry, 2})
	for n := range uint64(2) {
		w.newOwner(n+1, 5000).do(ephemeral(fmt.Sprint(n, "a"), ""), ephemeral(fmt.Sprint(n, "b"), ""), ephemeral(fmt.Sprint(n, "c"), ""))
	}
	require.Len(t, w.advanceTime(5000), 3, "all keys of one client")
	require.True(t, w.s.Overdue())
	w.apply(&Entry{})
	require.Len(t, w.events(), 3)
}

func TestReadsMarkEphemeralKeys(t *testing.T) {
	w := worldAt(t, FeatureLevel)
	w.run(opCommand(put("a", "permanent")))
	w.request(1, w.register(1), 1, 1, opCommand(Op{Kind: PutEphemeral, Key: []byte("b"), Value: []byte("v")}))

	require.False(t, w.read("a").Ephemeral)
	require.True(t, w.read("b").Ephemeral)
	page, _ := w.s.ReadRange(nil, nil, 0, true)
	require.Equal(t, []bool{false, true}, []bool{page[0].Ephemeral, page[1].Ephemeral})
	page, _ = w.s.ReadReverse(nil, nil, 1, true)
	require.True(t, page[0].Ephemeral)
}
