package cow

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// timed is a test record: the key, a space, a letter that encodes the deadline, and a payload.
type timed string

func (r timed) Key() string      { return string(r[:strings.IndexByte(string(r), ' ')]) }
func (r timed) Size() uint64     { return uint64(len(r)) }
func (r timed) Deadline() uint64 { return uint64(r[len(r.Key())+1] - 'a') }

func timedAt(key int, deadline uint64, more string) timed {
	return timed(fmt.Sprintf("%04d %c%s", key, 'a'+byte(deadline), more))
}

// plain is the reference model of a table.
type plain map[string]timed

func (p plain) sorted() []timed {
	return slices.SortedFunc(maps.Values(p), func(a, b timed) int { return cmp.Compare(a.Key(), b.Key()) })
}

// requireEqual checks that a table has the same contents as a reference map. It also checks the
// order, length and totals of the table's nodes.
func requireEqual(t require.TestingT, want plain, table *Ranges[timed]) {
	var sum, size uint64
	var due timed
	for _, r := range want.sorted() {
		sum, size = sum+Hash(table.kind, []byte(r)), size+r.Size()
		if r.Deadline() != 0 && (due == "" || r.Deadline() < due.Deadline()) {
			due = r
		}
	}
	require.Equal(t, len(want), table.Len())
	require.Equal(t, sum, table.Sum())
	require.Equal(t, size, table.Size())
	require.Equal(t, due, table.Due())
	var got []timed
	table.Ascend("", func(r timed) bool { got = append(got, r); return true })
	require.Equal(t, want.sorted(), got)
	requireDescends(t, got, table)
	requireValidTree(t, table)
}

// requireDescends checks reverse scans without a bound, and from bounds at and between records.
func requireDescends(t require.TestingT, sorted []timed, table *Ranges[timed]) {
	check := func(before string, want []timed) {
		got := slices.Collect(func(yield func(timed) bool) { table.Descend(before, yield) })
		slices.Reverse(got)
		require.True(t, slices.Equal(want, got), "the records before %q", before)
	}
	check("", sorted)
	for i := 0; i < len(sorted); i += 1 + len(sorted)/3 {
		check(sorted[i].Key(), sorted[:i])
		check(sorted[i].Key()+"\x00", sorted[:i+1])
	}
}

// requireValidTree checks the structural invariants of the tree.
func requireValidTree(t require.TestingT, table *Ranges[timed]) {
	leaves := 0
	var check func(n *node[timed], low, high string) (height int)
	check = func(n *node[timed], low, high string) (height int) {
		require.Equal(t, n.sum(table.kind), n.total)
		require.Less(t, n.len(), full)
		require.True(t, n == table.root || n.len() > 0, "an empty node")
		for _, r := range n.records {
			require.True(t, low <= r.Key() && (high == "" || r.Key() < high), "%s is outside %s to %s", r, low, high)
		}
		if n.leaf() {
			leaves++
			return 0
		}
		for i, b := range n.branches {
			from, to := b.first, high
			if i == 0 {
				from = low
			}
			if i+1 < len(n.branches) {
				to = n.branches[i+1].first
			}
			h := check(b.node, from, to)
			require.True(t, i == 0 || h == height, "leaves of unequal height")
			height = h
		}
		return height + 1
	}
	check(table.root, "", "")
	require.LessOrEqual(t, leaves, 2+table.Len()/(small/2), "nodes are nearly empty")
}

// TestRangesTableMatchesReferenceMap applies random changes to a table and its copies, and compares
// each with a map (G6).
func TestRangesTableMatchesReferenceMap(t *testing.T) {
	slow.Property(t)
	rapid.Check(t, func(t *rapid.T) {
		type pair struct {
			table *Ranges[timed]
			plain plain
		}
		all := []pair{{NewRanges[timed](7), plain{}}}
		keys := rapid.SampledFrom([]int{30, 3000}).Draw(t, "keys")
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			p := all[rapid.IntRange(0, len(all)-1).Draw(t, "table")]
			key := rapid.IntRange(0, keys).Draw(t, "key")
			many := rapid.IntRange(1, keys/3).Draw(t, "many")
			stride := rapid.SampledFrom([]int{1, -1, 7, 401}).Draw(t, "stride")
			deadline := rapid.Uint64Range(0, 5).Draw(t, "deadline")
			switch rapid.IntRange(0, 5).Draw(t, "action") {
			case 0, 1:
				for i := range many {
					r := timedAt((key+i*(stride+keys))%keys, deadline*uint64(i%2), fmt.Sprint(i))
					require.Equal(t, p.plain[r.Key()], p.table.Set(r))
					p.plain[r.Key()] = r
				}
			case 2:
				for i := range many {
					k := timedAt((key+i*(stride+keys))%keys, 0, "").Key()
					require.Equal(t, p.plain[k], p.table.Get(k))
					require.Equal(t, p.plain[k], p.table.Delete(k))
					delete(p.plain, k)
				}
			case 3:
				from, to, before := fmt.Sprintf("%04d", key), fmt.Sprintf("%04d", key+many), len(p.plain)
				if many%5 == 0 {
					to = ""
				}
				maps.DeleteFunc(p.plain, func(k string, r timed) bool {
					return k >= from && (to == "" || k < to) && (r.Deadline() == 0 || r.Deadline() > deadline)
				})
				require.Equal(t, before-len(p.plain), p.table.Count(from, to, deadline))
				require.Equal(t, before-len(p.plain), p.table.DeleteRange(from, to, deadline))
			case 4:
				for i := range many {
					r, top := timedAt(key+i, deadline, "pushed"), true
					for k := range p.plain {
						top = top && k < r.Key()
					}
					require.Equal(t, top, p.table.Push(r))
					if top {
						p.plain[r.Key()] = r
					}
				}
			case 5:
				if len(all) < 4 {
					all = append(all, pair{p.table.Copy(), maps.Clone(p.plain)})
				}
			}
			requireValidTree(t, p.table)
		}
		for _, p := range all {
			requireEqual(t, p.plain, p.table)
		}
	})
}

// TestCopyOfRangesTableCanBeReadWhileOriginalChanges reads copies concurrently while the original
// is modified.
func TestCopyOfRangesTableCanBeReadWhileOriginalChanges(t *testing.T) {
	table := NewRanges[timed](7)
	for k := range 3000 {
		table.Set(timedAt(k, uint64(k%3), "before"))
	}
	want := table.Sum()
	var readers sync.WaitGroup
	for range 4 {
		frozen := table.Copy()
		readers.Go(func() {
			var sum uint64
			frozen.Ascend("", func(r timed) bool { sum += Hash(7, []byte(r)); return frozen.Get(r.Key()) == r })
			if sum != want || frozen.Len() != 3000 {
				t.Errorf("a copy has changed: sum %x, want %x; %d records", sum, want, frozen.Len())
			}
		})
	}
	for k := range 3000 {
		table.Set(timedAt(k, 0, "after"))
		table.Set(timedAt(k+5000, 0, "new"))
		table.Delete(timedAt(k/2, 0, "").Key())
	}
	require.Equal(t, 4000, table.DeleteRange("2000", "8000", 0))
	readers.Wait()
	requireValidTree(t, table)
}

// Deleting a range allocates only the nodes along the two edges of the range, regardless of how
// many records the range holds.
func TestDeleteRangeAllocatesFewNodes(t *testing.T) {
	full := NewRanges[timed](7)
	for k := range 10_000 {
		full.Push(timedAt(k, 0, ""))
	}
	var left *Ranges[timed]
	allocated := testing.AllocsPerRun(10, func() {
		left = full.Copy()
		left.DeleteRange("0001", "9999", 0)
	})
	require.Less(t, allocated, 40.0)
	require.Equal(t, 2, left.Len())
	requireValidTree(t, left)
	require.Equal(t, 10_000, full.Len())
}
