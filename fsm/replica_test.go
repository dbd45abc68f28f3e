package fsm

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"sync"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/registry"
)

// history generates random entries of every kind for a small set of clients and keys.
type history struct {
	time uint64
}

func (h *history) entry(t *rapid.T) *Entry {
	h.time += rapid.Uint64Range(0, 1500).Draw(t, "pass")
	e := &Entry{Time: h.time, Wall: h.time + rapid.Uint64Range(0, 1000).Draw(t, "wall")}
	if rapid.IntRange(0, 9).Draw(t, "rises") == 0 {
		e.NewLevel = rapid.Uint64Range(2, FeatureLevel).Draw(t, "level")
	}
	for range rapid.IntRange(0, 2).Draw(t, "touches") {
		e.Keepalives = append(e.Keepalives, Keepalive{Client: id(t), Verifier: verifierOf(id(t)), Progress: progress(t)})
	}
	for range rapid.IntRange(0, 4).Draw(t, "items") {
		e.Items = append(e.Items, item(t))
	}
	return e
}

func id(t *rapid.T) uint64 { return rapid.Uint64Range(1, 5).Draw(t, "id") }

func progress(t *rapid.T) registry.Progress {
	p := registry.Progress{First: rapid.Uint64Range(0, 6).Draw(t, "first")}
	if rapid.Bool().Draw(t, "received") {
		low := rapid.Uint64Range(0, 8).Draw(t, "low")
		p.Received = []registry.Range{{Low: low, High: low + rapid.Uint64Range(0, 4).Draw(t, "more")}}
	}
	return p
}

func item(t *rapid.T) Item {
	switch rapid.IntRange(0, 9).Draw(t, "item") {
	case 0:
		return Item{Kind: ItemRegister, Register: registry.Registration{Verifier: verifierOf(id(t)), Ordered: rapid.Bool().Draw(t, "ordered")}}
	case 1:
		return Item{Kind: ItemClose, Close: Close{Client: id(t), Verifier: verifierOf(id(t)), First: rapid.Uint64Range(0, 6).Draw(t, "first"), Unresolved: rapid.Bool().Draw(t, "unresolved")}}
	case 2:
		return Item{Kind: ItemUnregistered, Command: command(t).Encode()}
	case 3:
		return Item{Kind: ItemNode, Node: Node{ID: "n", DirectoryID: ID{byte(id(t))}, Version: "v"}}
	case 4:
		return Item{Kind: ItemKind(rapid.IntRange(32, 63).Draw(t, "later")), Command: []byte("later")}
	}
	n := id(t) // a client usually has the verifier that matches its ID
	g := Group{Client: n, Verifier: verifierOf(n)}
	for range rapid.IntRange(1, 3).Draw(t, "requests") {
		q := Request{Seq: rapid.Uint64Range(0, 9).Draw(t, "seq"), Progress: progress(t), Salt: []byte("salt"), Command: command(t).Encode()}
		if rapid.IntRange(0, 5).Draw(t, "cancel") == 0 {
			q = Request{Cancel: true, Seq: q.Seq, Progress: q.Progress, Fingerprint: FingerprintOf(q.Salt, q.Command)}
		}
		g.Requests = append(g.Requests, q)
	}
	return Item{Kind: ItemGroup, Group: g}
}

func command(t *rapid.T) *Command {
	if rapid.IntRange(0, 9).Draw(t, "settings") == 0 {
		return &Command{Kind: SetSettings, Changes: []Change{{MaxValueBytes, rapid.Uint64Range(0, 64).Draw(t, "value")}}}
	}
	if rapid.IntRange(0, 2).Draw(t, "inbox") == 0 {
		return message(call(t), op(t))
	}
	if rapid.IntRange(0, 5).Draw(t, "batch") == 0 {
		return batchOf(drawCalls(t)...)
	}
	if rapid.IntRange(0, 3).Draw(t, "txn") == 0 {
		return &Command{Kind: Transaction, Txn: Txn{Compares: []Compare{{Key: []byte("a"), Relation: Equal, Target: TargetExists, Number: 1}},
			Then: []Op{op(t), op(t)}, Else: []Op{op(t)}}}
	}
	return opCommand(op(t))
}

// call generates a random inbox call for a small set of messages and fencing tokens.
func call(t *rapid.T) inbox.Call {
	kind := rapid.SampledFrom([]inbox.Kind{inbox.Process, inbox.Process, inbox.Begin, inbox.Begin, inbox.Extend, inbox.Complete, inbox.Complete, inbox.Abandon,
		inbox.Resolve, inbox.SetConsumer, inbox.Redrive, inbox.Discard, inbox.Attach,
		inbox.Release, inbox.Retry, inbox.Pause, inbox.Resume, inbox.PauseAll, inbox.ResumeAll,
		inbox.Stop, inbox.Unstop, inbox.RetryCorrected}).Draw(t, "call")
	c := inbox.Call{Kind: kind}
	if kind == inbox.PauseAll || kind == inbox.ResumeAll {
		return c
	}
	c.Name = rapid.SampledFrom([]string{"c", "d"}).Draw(t, "consumer")
	if kind != inbox.SetConsumer && kind != inbox.Pause && kind != inbox.Resume {
		c.Message = rapid.SampledFrom([]string{"m", "n", "o"}).Draw(t, "message")
	}
	switch kind {
	case inbox.Process, inbox.Begin:
		c.Entity, c.Sequence = "e", rapid.Uint64Range(0, 3).Draw(t, "sequence")
	case inbox.Abandon, inbox.Release:
		c.Fence, c.Reason = rapid.Uint64Range(1, 3).Draw(t, "fence"), "failed"
		c.GiveUp = kind == inbox.Abandon && rapid.Bool().Draw(t, "give up")
	case inbox.Extend, inbox.Complete:
		c.Fence = rapid.Uint64Range(1, 6).Draw(t, "fence")
	case inbox.Resolve:
		c.Verdict = inbox.Verdict(rapid.IntRange(1, 3).Draw(t, "verdict"))
	case inbox.SetConsumer:
		if c.Declared = rapid.Bool().Draw(t, "declared"); c.Declared {
			c.Periods.Retention = rapid.Uint64Range(1000, 5000).Draw(t, "retention")
		}
	case inbox.Redrive:
		c.NewMessage, c.RedriveKey = "p", "r"
	case inbox.RetryCorrected:
		c.Fingerprint, c.NewFingerprint = "x", "y"
	case inbox.Attach:
		c.Payload, c.PayloadBytes = []byte("pay"), 3
	}
	if kind == inbox.Begin {
		c.Owner[0], c.External = byte(id(t)), rapid.Bool().Draw(t, "external")
	}
	if c.External {
		c.IdempotencyWindow = rapid.SampledFrom([]uint64{0, 4000}).Draw(t, "span")
	}
	if kind <= inbox.Begin || (kind >= inbox.Redrive && kind <= inbox.Attach) || kind == inbox.Retry {
		c.Fingerprint = rapid.SampledFrom([]string{"x", "x", "x", "y"}).Draw(t, "content")
	}
	return c
}

func op(t *rapid.T) Op {
	key := []byte(rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "key"))
	switch rapid.IntRange(0, 8).Draw(t, "op") {
	case 0:
		return Op{Kind: Put, Key: key, Value: []byte("text"), TTL: rapid.Uint64Range(0, 3000).Draw(t, "ttl"), Previous: true}
	case 1:
		return Op{Kind: Delete, Key: key}
	case 2:
		return Op{Kind: Append, Key: key, Value: []byte("xyz")}
	case 3:
		return Op{Kind: DeleteRange, Key: key}
	case 4:
		return Op{Kind: PutKeepTTL, Key: key, Value: []byte("7")}
	case 5:
		return Op{Kind: Refresh, Key: key, TTL: rapid.Uint64Range(0, 3000).Draw(t, "ttl")}
	case 6:
		return Op{Kind: PutNext, Key: append(key, '/'), TTL: rapid.Uint64Range(0, 3000).Draw(t, "ttl")}
	}
	return Op{Kind: Increment, Key: key, Delta: 1}
}

// stateWithLowLimits returns a state with short TTLs and small quotas, so that tests reach them
// quickly.
func stateWithLowLimits(t testing.TB) *State {
	return newInitializedState(t, 0, Change{ClientTTLMin, 1000}, Change{ClientTTL, 3000}, Change{TombstoneSpan, 4000}, Change{MaxTombstones, 2},
		Change{RemovalsPerEntry, 2}, Change{Window, 4}, Change{MaxClients, 3}, Change{InboxRecords, 4}, Change{InboxDeadLetters, 2},
		Change{InboxRetention, 3000}, Change{InboxLease, 1000}, Change{MaxClockSkew, 1000})
}

// Two replicas that apply the same log have the same state and responses, even though one is
// periodically reloaded from its own snapshot and the other shares its data with copies that are
// still in use.
func TestG6G7ReplicasStayEqualAcrossSnapshotsAndCopies(t *testing.T) {
	slow.Property(t)
	rapid.Check(t, func(rt *rapid.T) {
		a, b, h := stateWithLowLimits(t), stateWithLowLimits(t), &history{}
		var copies []*State
		for range rapid.IntRange(1, 40).Draw(rt, "entries") {
			e := h.entry(rt).Encode(nil)
			ra, errA := a.Apply(a.index+1, 1, bytes.Clone(e))
			rb, errB := b.Apply(b.index+1, 1, e)
			clear(e) // the state must not alias the entry's bytes
			require.Equal(t, errA, errB)
			require.Equal(t, ra, rb)
			require.Equal(t, a.Digest(), b.Digest())
			switch rapid.IntRange(0, 3).Draw(rt, "fate") {
			case 0:
				b = restored(t, snapshotOf(t, b))
			case 1:
				copies = append(copies, a.Copy())
			}
		}
		require.Equal(t, snapshotOf(t, a), snapshotOf(t, b))
		require.Equal(t, a.KeySpaceBytes(), b.KeySpaceBytes(), "tracked sizes must match recomputed sizes")
		require.Equal(t, a.clients.ResponseBytes(), b.clients.ResponseBytes())
		require.Equal(t, a.inbox.Stats(), b.inbox.Stats())
		for _, c := range copies {
			require.Equal(t, c.Digest(), restored(t, snapshotOf(t, c)).Digest(), "a copy must not change")
		}
	})
}

// An undecodable entry gives every replica the same error and changes only the log position.
func TestUndecodableEntryFailsIdenticallyOnAllReplicas(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		a, b, h := stateWithLowLimits(t), stateWithLowLimits(t), &history{}
		e := h.entry(rt).Encode(nil)
		if rapid.Bool().Draw(rt, "random") {
			e = rapid.SliceOfN(rapid.Byte(), 0, 64).Draw(rt, "bytes")
		} else if i := rapid.IntRange(0, len(e)-1).Draw(rt, "at"); rapid.Bool().Draw(rt, "cut") {
			e = e[:i]
		} else {
			e[i] ^= 1 << rapid.IntRange(0, 7).Draw(rt, "bit")
		}
		digest := a.Digest()
		ra, errA := a.Apply(a.index+1, 1, e)
		rb, errB := b.Apply(b.index+1, 1, e)
		require.Equal(t, errA, errB)
		require.Equal(t, ra, rb)
		require.Equal(t, a.Digest(), b.Digest())
		if errA != nil {
			var undecodable *UndecodableEntryError
			require.True(t, errors.As(errA, &undecodable))
			require.Equal(t, digest, a.Digest())
			require.Equal(t, undecodable.Index, a.Index())
		}
	})
}

// stateWithAllRecordKinds returns a state with a record of every kind.
func stateWithAllRecordKinds(t testing.TB) *State {
	w := &world{t: t, s: stateWithLowLimits(t)}
	a, b := w.register(1), w.register(2)
	w.request(1, a, 1, 1, opCommand(put("k", "v")))
	w.request(2, b, 1, 1, opCommand(Op{Kind: Put, Key: []byte("ttl"), Value: []byte("v"), TTL: 100_000}))
	w.apply(&Entry{Items: []Item{{Kind: ItemNode, Node: Node{ID: "n1", DirectoryID: ID{1}, RaftAddress: "r", ClientAddress: "c", HTTPAddress: "h", Version: "v", FeatureLevel: 1}},
		{Kind: ItemClose, Close: Close{Client: b, Verifier: verifierOf(2), First: 1, Unresolved: true}}}})
	begin := messageCall(inbox.Begin, "m1", "x")
	begin.External, begin.Entity, begin.Sequence = true, "e", 1
	for _, c := range []*Command{message(begin), message(inbox.Call{Kind: inbox.Complete, Key: message(begin).Inbox.Key, Fence: 1, Result: []byte("r")}, increment("n", 1)),
		message(messageCall(inbox.Process, "m1", "y"))} {
		require.Equal(t, NoFailure, w.run(c).Failure)
	}
	require.Equal(t, inbox.Stats{Records: 1, Consumers: 1, Entities: 1, Letters: 1, WaitingLetters: 1, Completed: 1, Fence: 1,
		Bytes: w.s.inbox.Stats().Bytes}, w.s.inbox.Stats())
	require.Equal(t, 1, w.s.clients.Tombstones())
	require.Equal(t, 1, w.s.clients.Responses())
	return w.s
}

func TestCorruptSnapshotIsRejected(t *testing.T) {
	slow.Test(t)
	s := stateWithAllRecordKinds(t)
	good := snapshotOf(t, s)
	require.Equal(t, s.Digest(), restored(t, good).Digest())
	requireRejected := func(b []byte, what string, at int) {
		got, err := ReadSnapshot(bytes.NewReader(b))
		require.Error(t, err, "%s at %d", what, at)
		require.Nil(t, got, "%s at %d", what, at)
	}
	for i := range good {
		for bit := range 8 {
			b := bytes.Clone(good)
			b[i] ^= 1 << bit
			requireRejected(b, "bit flip", i)
		}
		requireRejected(good[:i], "truncated", i)
	}
	requireRejected(append(bytes.Clone(good), 0), "a byte after the end", len(good))
}

// WriteSnapshot fails if the state was corrupted in memory.
func TestG6SnapshotFailsIfStateIsCorrupt(t *testing.T) {
	s := stateWithAllRecordKinds(t)
	r := string(s.keys.keys.Get("k"))
	unsafe.Slice(unsafe.StringData(r), len(r))[strings.Index(r, "v")] ^= 1
	require.ErrorIs(t, s.WriteSnapshot(io.Discard), ErrCorrupt)
}

// failingWriter accepts n bytes and then returns an error.
type failingWriter struct{ n int }

func (f *failingWriter) Write(b []byte) (int, error) {
	if f.n -= len(b); f.n < 0 {
		return 0, errors.New("disk full")
	}
	return len(b), nil
}

func TestWriteSnapshotReturnsWriterError(t *testing.T) {
	require.Error(t, stateWithAllRecordKinds(t).WriteSnapshot(&failingWriter{100}))
}

// Changes to a state do not affect a snapshot that is being written concurrently from a copy of
// that state.
func TestSnapshotOfCopyIsIsolatedFromConcurrentWrites(t *testing.T) {
	w := newWorld(t)
	fill(t, w.s, 5000)
	want := snapshotOf(t, w.s)
	copied := w.s.Copy()
	var wg sync.WaitGroup
	var got []byte
	wg.Go(func() { got = snapshotOf(t, copied) })
	for range 2000 {
		w.run(opCommand(increment("n", 1)))
		w.run(opCommand(Op{Kind: DeleteRange}))
	}
	wg.Wait()
	require.Equal(t, want, got)
}

// The removal budget counts only actual removals. A replica that has applied 100 keepalives and a
// replica loaded from its snapshot must remove the same items in each entry.
func TestG7RemovalBudgetCountsOnlyRemovals(t *testing.T) {
	a := newWorld(t, Change{RemovalsPerEntry, 2})
	id := a.register(1)
	for n := range 9 {
		a.run(opCommand(Op{Kind: Put, Key: []byte{'a' + byte(n)}, TTL: 1500}))
	}
	for range 100 {
		a.apply(&Entry{Keepalives: []Keepalive{{Client: id, Verifier: verifierOf(1)}}})
	}
	b := &world{t: t, s: restored(t, snapshotOf(t, a.s))}
	for left := 7; left > 0; left -= 2 {
		for _, w := range []*world{a, b} {
			w.time = 1500
			w.apply(&Entry{})
			require.Equal(t, left, w.s.Keys())
		}
		require.Equal(t, a.s.Digest(), b.s.Digest())
	}
}
