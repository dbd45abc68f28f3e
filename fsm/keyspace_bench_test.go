package fsm

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
)

const million = 1_000_000

// filled returns a state with a million 16-byte keys and 100-byte values, inserted in random order.
func filled(b *testing.B, ttl uint64) *State {
	b.Helper()
	s := newInitializedState(b, 0)
	order := rand.New(rand.NewPCG(1, 2)).Perm(million)
	for ; len(order) > 0; order = order[1000:] {
		mustApply(b, s, puts(order[:1000], ttl))
	}
	return s
}

// puts builds an entry that writes a value to each of the keys.
func puts(keys []int, ttl uint64) *Entry {
	e := &Entry{}
	for _, n := range keys {
		c := opCommand(Op{Kind: Put, Key: fmt.Appendf(nil, "key-%012d", n), Value: bytes.Repeat([]byte{byte(n)}, 100), TTL: ttl})
		e.Items = append(e.Items, Item{Kind: ItemUnregistered, Command: c.Encode()})
	}
	return e
}

// BenchmarkPut writes to a key space of a million keys, with 64 puts per entry. Like a node, it
// copies the state after each entry.
func BenchmarkPut(b *testing.B) {
	const batch = 64
	for _, ttl := range []uint64{0, 1000 * minute} {
		empty := heapMiB()
		s := filled(b, ttl)
		perKey := (heapMiB() - empty) * (1 << 20) / million
		random := rand.New(rand.NewPCG(3, 4))
		entries := make([][]byte, 512)
		for i := range entries {
			entries[i] = puts(randomKeys(random, batch), ttl).Encode(nil)
		}
		b.Run(fmt.Sprintf("ttl=%d", ttl), func(b *testing.B) {
			b.ReportAllocs()
			for i := range b.N {
				if _, err := s.Apply(s.index+1, 1, entries[i%len(entries)]); err != nil {
					b.Fatal(err)
				}
				sink = s.Copy()
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*batch), "ns/put")
			b.ReportMetric(perKey, "heap-B/key")
		})
		sink = nil
	}
}

// BenchmarkDeleteRange deletes a million keys with one command.
func BenchmarkDeleteRange(b *testing.B) {
	full := filled(b, 0)
	e := (&Entry{Items: []Item{{Kind: ItemUnregistered, Command: opCommand(Op{Kind: DeleteRange, Key: []byte("key-000000000001"), End: []byte("key-000000999999")}).Encode()}}}).Encode(nil)
	b.ResetTimer()
	for range b.N {
		s := full.Copy()
		if _, err := s.Apply(s.index+1, 1, e); err != nil || s.Keys() != 2 {
			b.Fatal(err, s.Keys())
		}
	}
}

// BenchmarkExpire removes a million expired keys, 1,000 per entry.
func BenchmarkExpire(b *testing.B) {
	full := filled(b, 1000)
	tick := (&Entry{Time: 1000}).Encode(nil)
	s := full
	b.ResetTimer()
	for range b.N {
		if s.Keys() == 0 || s == full {
			s = full.Copy()
		}
		if _, err := s.Apply(s.index+1, 1, tick); err != nil {
			b.Fatal(err)
		}
		sink = s.Copy()
	}
}

// randomKeys returns n random key numbers.
func randomKeys(random *rand.Rand, n int) (keys []int) {
	for range n {
		keys = append(keys, random.IntN(million))
	}
	return keys
}

// BenchmarkReadTen reads the first and the last ten of a million keys.
func BenchmarkReadTen(b *testing.B) {
	s := filled(b, 0)
	for name, read := range map[string]func(start, end []byte, limit uint64, keysOnly bool) ([]KeyValue, bool){
		"first": s.ReadRange, "last": s.ReadReverse,
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				if page, _ := read([]byte("key-"), []byte("key."), 10, false); len(page) != 10 {
					b.Fatal(len(page))
				}
			}
		})
	}
}
