package fsm

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// newLevel3World returns a world in which ephemeral keys and locks are available.
func newLevel3World(t testing.TB, changes ...Change) *world {
	w := newWorld(t)
	w.apply(&Entry{NewLevel: ephemeralLevel})
	if len(changes) > 0 {
		require.Equal(t, NoFailure, w.run(&Command{Kind: SetSettings, Changes: changes}).Failure)
	}
	return w
}

func eventsOf(s *State) (events []Event) {
	for _, m := range s.Mutations() {
		events = slices.AppendSeq(events, m.Events)
	}
	return events
}

// events returns the events of the last entry as strings.
func (w *world) events() (out []string) {
	for _, e := range eventsOf(w.s) {
		value, _, _ := e.Put()
		out = append(out, fmt.Sprintf("%s %s=%s", [...]string{"", "put", "delete", "expire"}[e.Type], e.Key(), value))
	}
	return out
}

// advanceTime advances cluster time by ms milliseconds, and returns the events of all entries that
// it applies in the process.
func (w *world) advanceTime(ms uint64) (events []string) {
	for w.time = w.s.Time() + ms; w.s.Time() < w.time; {
		w.apply(&Entry{})
		events = append(events, w.events()...)
	}
	return events
}

func txnOf(ops ...Op) *Command { return &Command{Kind: Transaction, Txn: Txn{Then: ops}} }

func remove(key string) Op { return Op{Kind: Delete, Key: []byte(key)} }

func removeRange(start, end string) Op {
	return Op{Kind: DeleteRange, Key: []byte(start), End: []byte(end)}
}

func withTTL(o Op, ms uint64) Op { o.TTL = ms; return o }

func TestEventsOfATransactionShareARevision(t *testing.T) {
	w := newWorld(t)
	w.run(txnOf(put("a", "1"), put("b", "2"), put("c", "3")))
	a := w.run(txnOf(remove("a"), put("a", "4"), remove("missing"), removeRange("b", ""), increment("n", 1), increment("n", 1)))
	require.Equal(t, []string{"delete a=", "put a=4", "delete b=", "delete c=", "put n=2"}, w.events())
	for _, e := range eventsOf(w.s) {
		require.Equal(t, a.Revision, e.Revision)
	}

	require.Equal(t, NotANumber, w.run(txnOf(removeRange("", ""), put("x", "text"), increment("x", 1))).Failure)
	require.Empty(t, w.events())
}

func TestExpiryEventIsEmittedWhenExpiredKeyIsOverwritten(t *testing.T) {
	w := newWorld(t)
	w.run(txnOf(withTTL(put("a", "1"), 1000), withTTL(put("b", "1"), 1000), withTTL(put("c", "1"), 1000)))
	w.time += 1000
	w.run(txnOf(put("a", "2"), removeRange("b", "c")))
	require.Equal(t, []string{"expire a=", "put a=2", "expire b=", "expire c="}, w.events())
}

func TestRangeDeletionRecordsOneMutation(t *testing.T) {
	w := newWorld(t)
	for i := range 1000 {
		w.run(opCommand(put(fmt.Sprint("k", i), "v")))
	}
	w.run(opCommand(removeRange("k", "l")))
	mutations := slices.Clone(w.s.Mutations())
	require.Len(t, mutations, 1)
	w.run(opCommand(put("k-later", "v")))
	require.Len(t, slices.Collect(mutations[0].Events), 1000, "it can be expanded after later entries")
}

func drawKeyOp(t *rapid.T) Op {
	key := rapid.SampledFrom([]string{"a", "b", "c", "d", "e"})
	k := key.Draw(t, "key")
	switch rapid.IntRange(0, 8).Draw(t, "op") {
	case 0:
		return withTTL(put(k, "1"), rapid.Uint64Range(0, 3000).Draw(t, "ttl"))
	case 1:
		return remove(k)
	case 2:
		return removeRange(k, key.Draw(t, "end")+"~")
	case 3:
		return increment(k, 1)
	case 4:
		return Op{Kind: Append, Key: []byte(k), Value: []byte("x")} // appending "x" makes a later increment fail
	case 5:
		return Op{Kind: JoinLock, Key: []byte(k)}
	}
	return ephemeral(k, "2")
}

// Replaying the events on top of a listing reproduces every later listing. In addition, a replica
// loaded from a snapshot, which has no stale index entries, behaves exactly like the original.
func TestEventsReproduceTheState(t *testing.T) {
	slow.Property(t)
	rapid.Check(t, func(r *rapid.T) {
		w := newLevel3World(t, Change{EphemeralKeys, 3}, Change{RemovalsPerEntry, 1})
		owners := []*owner{w.newOwner(1, 5000), w.newOwner(2, 5000)}
		mirror, revision := map[string]string{}, w.s.Revision()
		for step := range rapid.IntRange(1, 40).Draw(r, "steps") {
			i := rapid.IntRange(0, 1).Draw(r, "client")
			entry := &Entry{}
			switch rapid.IntRange(0, 9).Draw(r, "action") {
			case 0:
				entry = owners[i].closing()
			case 1:
				owners[i] = w.newOwner(uint64(10+step), 5000)
				entry = nil
			case 2:
			default:
				entry = owners[i].entry(txnOf(rapid.SliceOfN(rapid.Custom(drawKeyOp), 1, 4).Draw(r, "ops")...))
			}
			if entry != nil {
				w.time += rapid.SampledFrom([]uint64{0, 0, 1000, 2000}).Draw(r, "time")
				twin := &world{t: t, s: restored(t, snapshotOf(t, w.s)), time: w.time}
				w.apply(entry)
				twin.apply(entry)
				require.Equal(r, w.s.Digest(), twin.s.Digest())
				require.Equal(r, eventsOf(w.s), eventsOf(twin.s))
			}
			revision = replayEvents(r, mirror, revision, eventsOf(w.s))
			require.Equal(r, w.s.Revision(), revision)
			requireListing(r, w.s, mirror)
		}
	})
}

func replayEvents(t require.TestingT, mirror map[string]string, revision uint64, events []Event) uint64 {
	for _, e := range events {
		require.Contains(t, []uint64{revision, revision + 1}, e.Revision)
		revision = e.Revision
		value, _, version := e.Put()
		_, known := mirror[e.Key()]
		if e.Type == EventPut {
			require.True(t, version > 1 || !known, "key %s was recreated without an event for its removal", e.Key())
			mirror[e.Key()] = value
			continue
		}
		require.True(t, known, "key %s was removed twice", e.Key())
		delete(mirror, e.Key())
	}
	return revision
}

func requireListing(t require.TestingT, s *State, want map[string]string) {
	listed := map[string]string{}
	for kv := range s.Listing("", "", true) {
		listed[string(kv.Key)] = string(kv.Value)
		if client := s.keys.keys.Get(string(kv.Key)).owner(); client != 0 {
			_, alive := s.clients.Client(client)
			require.True(t, alive, "key %s outlived its client", kv.Key)
		}
	}
	require.True(t, maps.Equal(want, listed), "events gave %v, but the state is %v", want, listed)
	page, _ := s.ReadRange(nil, nil, 0, false)
	for i := range page {
		page[i].Ephemeral = false // A watch's listing has only the fields of its events.
	}
	require.Equal(t, page, slices.Collect(s.Listing("", "", false)))
}

func TestEntryRetainsOnlyItsLatestMutations(t *testing.T) {
	slow.Test(t)
	w := newLevel3World(t)
	var grow []Op
	for _, key := range []string{"a", "b", "c"} {
		w.run(opCommand(put(key, strings.Repeat("x", 900*kib))))
		grow = append(grow, Op{Kind: Append, Key: []byte(key), Value: []byte("x")})
	}
	item := unregisteredItem(&Command{Kind: Transaction, Txn: Txn{Then: grow}})
	w.apply(&Entry{Items: slices.Repeat([]Item{item}, 55)})
	events := eventsOf(w.s)
	require.Equal(t, 6*3, len(events), "the first 49 revisions exceed the limit, and are dropped whole")
	require.Equal(t, w.s.Revision()-5, events[0].Revision)
}
