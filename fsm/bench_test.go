package fsm

import (
	"bytes"
	"fmt"
	"io"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/registry"
)

// verifierOf returns a distinct verifier for each n.
func verifierOf(n uint64) (v registry.Verifier) {
	copy(v[:], fmt.Sprintf("verifier-%d", n))
	return v
}

// newInitializedState returns a state with genesis applied and the given number of registered
// clients.
func newInitializedState(tb testing.TB, clients int, changes ...Change) *State {
	tb.Helper()
	settings, bad := formatDefaults().With(changes...)
	require.Nil(tb, bad)
	s := New()
	mustApply(tb, s, &Entry{Items: []Item{{Kind: ItemGenesis, Genesis: Genesis{ClusterName: "test", Settings: settings}}}})
	registerClients(tb, s, 0, clients)
	return s
}

// mustApply applies e as the next log entry and fails the test on error.
func mustApply(tb testing.TB, s *State, e *Entry) []Result {
	tb.Helper()
	results, err := s.Apply(s.index+1, 1, e.Encode(nil))
	require.NoError(tb, err)
	require.Len(tb, results, e.resultCount())
	for _, r := range results {
		if r.decoded != nil {
			require.Equal(tb, r.Bytes, r.decoded.Encode(), "the first response must equal the stored response")
		}
	}
	return results
}

// fill puts n small keys into the state.
func fill(tb testing.TB, s *State, n int) {
	tb.Helper()
	for done := 0; done < n; {
		e := &Entry{}
		for range min(1000, n-done) {
			c := Command{Kind: Put, Op: Op{Kind: Put, Key: fmt.Appendf(nil, "key-%08d", done), Value: []byte("value")}}
			e.Items = append(e.Items, Item{Kind: ItemUnregistered, Command: c.Encode()})
			done++
		}
		mustApply(tb, s, e)
	}
}

// increments builds an entry with n increments. The clients take turns sending them, and each
// client uses its next sequence number.
func increments(n int, clients uint64, next []uint64, turn *uint64, time uint64) *Entry {
	e := &Entry{Time: time}
	for range n {
		id := *turn%clients + 1
		*turn++
		next[id]++
		c := Command{Kind: Increment, Op: Op{Kind: Increment, Key: fmt.Appendf(nil, "counter-%d", id), Delta: 1}}
		q := Request{Seq: next[id], Progress: registry.Progress{First: next[id]}, Salt: []byte("saltsalt"), Command: c.Encode()}
		last := len(e.Items) - 1
		if last >= 0 && e.Items[last].Group.Client == id {
			e.Items[last].Group.Requests = append(e.Items[last].Group.Requests, q)
			continue
		}
		e.Items = append(e.Items, Item{Kind: ItemGroup, Group: Group{Client: id, Verifier: verifierOf(id), Requests: []Request{q}}})
	}
	return e
}

// BenchmarkApply applies batches of increments. Like a node, it copies the state after each entry.
func BenchmarkApply(b *testing.B) {
	for _, clients := range []int{16, 256} {
		for _, batch := range []int{1, 16, 256} {
			b.Run(fmt.Sprintf("clients=%d/batch=%d", clients, batch), func(b *testing.B) {
				s := newInitializedState(b, clients)
				next, turn := make([]uint64, clients+1), uint64(0)
				entries := make([][]byte, b.N)
				for i := range entries {
					entries[i] = increments(batch, uint64(clients), next, &turn, uint64(i)).Encode(nil)
				}
				b.ReportAllocs()
				b.ResetTimer()
				for _, e := range entries {
					if _, err := s.Apply(s.index+1, 1, e); err != nil {
						b.Fatal(err)
					}
					s.Copy()
				}
				b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*batch), "ns/request")
			})
		}
	}
}

var sink *State

// BenchmarkCopy shows that the cost of a copy does not depend on the size of the state.
func BenchmarkCopy(b *testing.B) {
	for _, keys := range []int{10_000, 1_000_000} {
		b.Run(fmt.Sprintf("keys=%d", keys), func(b *testing.B) {
			s := newInitializedState(b, 0)
			fill(b, s, keys)
			b.ReportAllocs()
			b.ResetTimer()
			for range b.N {
				sink = s.Copy()
			}
		})
	}
}

// BenchmarkExpireOne measures the cost of an empty entry that removes one expired client from a
// large registry.
func BenchmarkExpireOne(b *testing.B) {
	for _, clients := range []int{1000, 1_000_000} {
		b.Run(fmt.Sprintf("clients=%d", clients), func(b *testing.B) {
			s := newInitializedState(b, clients, Change{RemovalsPerEntry, 1})
			for t := uint64(0); s.time <= 5*minute; t += maxStep {
				s.advance(&Entry{Time: t}) // advance time without removing anything
			}
			tick := (&Entry{Time: s.time}).Encode(nil)
			b.ResetTimer()
			for i := range b.N {
				if i%clients == clients-1 {
					b.StopTimer()
					s = newInitializedState(b, clients, Change{RemovalsPerEntry, 1})
					s.time = 5 * minute
					b.StartTimer()
				}
				if _, err := s.Apply(s.index+1, 1, tick); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// BenchmarkIdleClients applies single-write entries while many idle clients are registered.
func BenchmarkIdleClients(b *testing.B) {
	for _, idle := range []int{1, 10_000} {
		b.Run(fmt.Sprintf("idle=%d", idle), func(b *testing.B) {
			s := newInitializedState(b, idle)
			next, turn := make([]uint64, 2), uint64(0)
			b.ReportAllocs()
			b.ResetTimer()
			for i := range b.N {
				e := increments(1, 1, next, &turn, s.time+uint64(i%2)).Encode(nil)
				if _, err := s.Apply(s.index+1, 1, e); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "entries/s")
		})
	}
}

// BenchmarkSnapshot writes and reads a snapshot with a million small keys.
func BenchmarkSnapshot(b *testing.B) {
	s := newInitializedState(b, 0)
	fill(b, s, 1_000_000)
	var snapshot bytes.Buffer
	require.NoError(b, s.WriteSnapshot(&snapshot))
	b.Run("write", func(b *testing.B) {
		b.ReportAllocs()
		b.SetBytes(int64(snapshot.Len()))
		for range b.N {
			require.NoError(b, s.WriteSnapshot(io.Discard))
		}
	})
	b.Run("read", func(b *testing.B) {
		b.ReportAllocs()
		b.SetBytes(int64(snapshot.Len()))
		for range b.N {
			back, err := ReadSnapshot(bytes.NewReader(snapshot.Bytes()))
			require.NoError(b, err)
			sink = back
		}
	})
}

// BenchmarkOneShotClients registers a million clients and lets them expire, on each of two
// simulated days. It checks that their memory is freed: the heap must not grow from the first day
// to the second.
func BenchmarkOneShotClients(b *testing.B) {
	const clients = 1_000_000
	for range b.N {
		s := newInitializedState(b, 0)
		var days []float64
		for day := range 2 {
			registerClients(b, s, day*clients, clients)
			b.ReportMetric(heapMiB(), "MiB-open")
			results := mustApply(b, s, &Entry{Time: s.time, Items: []Item{{Kind: ItemRegister, Register: registry.Registration{Verifier: verifierOf(1 << 62)}}}})
			require.Equal(b, registry.ClientsFull, results[0].Code, "registration is rejected and no client is evicted")
			for s.Registry().Clients()+s.Registry().Tombstones() > 0 {
				mustApply(b, s, &Entry{Time: s.time + maxStep})
			}
			days = append(days, heapMiB())
			b.ReportMetric(days[day], fmt.Sprintf("MiB-after-day-%d", day+1))
		}
		require.Less(b, days[1], days[0]+8, "expired clients must not leak memory")
		sink = s
	}
}

// registerClients registers n clients, using the verifiers numbered from+1 to from+n.
func registerClients(tb testing.TB, s *State, from, n int) {
	for done := 0; done < n; {
		e := &Entry{Time: s.time}
		for range min(1000, n-done) {
			done++
			e.Items = append(e.Items, Item{Kind: ItemRegister, Register: registry.Registration{Verifier: verifierOf(uint64(from + done))}})
		}
		mustApply(tb, s, e)
	}
}

// heapMiB runs a garbage collection and returns the live heap size in MiB.
func heapMiB() float64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc) / (1 << 20)
}

// stateWithMessages returns a state whose inbox holds n messages, all completed at time 0.
func stateWithMessages(tb testing.TB, n int) *State {
	tb.Helper()
	s := newInitializedState(tb, 0, Change{RemovalsPerEntry, 1}, Change{InboxRetention, 1 * second})
	for done := 0; done < n; {
		e := &Entry{}
		for range min(1000, n-done) {
			e.Items = append(e.Items, payment(done))
			done++
		}
		mustApply(tb, s, e)
	}
	require.Equal(tb, uint64(n), s.inbox.Stats().Completed)
	return s
}

// payment returns an item that processes message n and debits an account.
func payment(n int) Item {
	c := message(messageCall(inbox.Process, fmt.Sprintf("order-%08d", n), "usd-100"), increment("balance", -100))
	return Item{Kind: ItemUnregistered, Command: c.Encode()}
}

// BenchmarkInbox measures processing one new message and expiring one old message, in a small and a
// large inbox. Each operation is a separate entry. Like a node, it copies the state after each
// entry.
func BenchmarkInbox(b *testing.B) {
	for _, known := range []int{1000, 1_000_000} {
		full := stateWithMessages(b, known)
		process, expire := make([][]byte, 1000), make([][]byte, 1000)
		for i := range process {
			process[i] = (&Entry{Items: []Item{payment(known + i)}}).Encode(nil)
			expire[i] = (&Entry{Time: 1 * second}).Encode(nil)
		}
		b.Run(fmt.Sprintf("process/known=%d", known), func(b *testing.B) { benchmarkEntries(b, full, process) })
		b.Run(fmt.Sprintf("forget/known=%d", known), func(b *testing.B) { benchmarkEntries(b, full, expire) })
	}
}

// benchmarkEntries applies entries to a copy of a state. After the last entry it starts over with a
// new copy.
func benchmarkEntries(b *testing.B, from *State, entries [][]byte) {
	b.ReportAllocs()
	s := from
	for i := range b.N {
		if i%len(entries) == 0 {
			s = from.Copy()
		}
		if _, err := s.Apply(s.index+1, 1, entries[i%len(entries)]); err != nil {
			b.Fatal(err)
		}
		sink = s.Copy()
	}
}
