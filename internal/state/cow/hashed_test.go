package cow

import (
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

type numbered struct{ key, value uint64 }

func (n numbered) Append(b []byte) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, n.key), n.value)
}

// hashedVersion is a table and the map that it must equal.
type hashedVersion struct {
	table HashTable[uint64, numbered]
	want  map[uint64]numbered
}

func (v hashedVersion) change(t *testing.T, r numbered, remove bool) {
	want, exists := v.want[r.key]
	var old numbered
	var found bool
	if remove {
		old, found = v.table.Delete(r.key)
		delete(v.want, r.key)
	} else {
		old, found = v.table.Set(r)
		v.want[r.key] = r
	}
	if old != want || found != exists {
		t.Fatalf("key %d: the table had %v (%t), but should have had %v (%t)", r.key, old, found, want, exists)
	}
}

func (v hashedVersion) check(t *testing.T, keys uint64) {
	ordered := NewTable[uint64, numbered](7, func(a, b uint64) bool { return a < b })
	for key := range keys {
		want, exists := v.want[key]
		if got, found := v.table.Get(key); got != want || found != exists {
			t.Fatalf("key %d is %v (%t), but should be %v (%t)", key, got, found, want, exists)
		}
		if exists {
			ordered.Set(key, want)
		}
	}
	require.Equal(t, ordered.Sum(), v.table.Sum())
	all := v.table.All()
	slices.SortFunc(all, func(a, b numbered) int { return int(a.key) - int(b.key) })
	require.True(t, slices.Equal(ordered.Between(0, keys), all))
}

func TestHashTableAndItsCopiesMatchMaps(t *testing.T) {
	const keys = 600
	for name, hash := range map[string]func(uint64) uint64{
		"spread":          func(k uint64) uint64 { return k * 0x9e3779b97f4a7c15 },
		"a common prefix": func(k uint64) uint64 { return k },
		"collisions":      func(k uint64) uint64 { return k % 5 << 61 },
	} {
		t.Run(name, func(t *testing.T) {
			random := rand.New(rand.NewPCG(1, 2))
			table := NewHashTable(7, func(n numbered) uint64 { return n.key }, hash)
			versions := []hashedVersion{{table, map[uint64]numbered{}}}
			for i := range 8000 {
				v := versions[random.IntN(min(len(versions), 3))] // copies are modified too
				v.change(t, numbered{random.Uint64N(keys), uint64(i)}, random.IntN(8000) < i)
				if i%500 == 250 {
					versions = append(versions, hashedVersion{v.table.Copy(), maps.Clone(v.want)})
				}
			}
			for key := range uint64(keys) {
				versions[0].change(t, numbered{key: key}, true)
			}
			require.Nil(t, table.(*hashTable[uint64, numbered]).root, "an emptied table keeps no nodes")
			for _, v := range versions {
				v.check(t, keys)
			}
		})
	}
}
