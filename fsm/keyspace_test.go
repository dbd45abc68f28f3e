package fsm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/internal/state/cow"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// model is a reference implementation of the key space: a plain map that is cloned for each
// command.
type model struct {
	keys           map[string]record
	revision, time uint64
}

// run runs ops atomically. It returns their results and reports whether all succeeded.
func (m *model) run(ops []Op) (results []OpResult, ok bool) {
	before := maps.Clone(m.keys)
	changed := false
	for _, o := range ops {
		out, touched, ok := m.op(&o)
		if !ok {
			m.keys = before
			return nil, false
		}
		results, changed = append(results, out), changed || touched
	}
	if changed {
		m.revision++
	}
	return results, true
}

func (m *model) op(o *Op) (out OpResult, changed, ok bool) {
	old := m.keys[string(o.Key)]
	if old.expired(m.time) {
		old = record{}
	}
	next := record{key: string(o.Key), create: old.create, mod: m.revision + 1, version: old.version + 1, deadline: old.deadline}
	if old.version == 0 {
		next.create = next.mod
	}
	switch o.Kind {
	case DeleteRange:
		before := len(m.keys)
		maps.DeleteFunc(m.keys, func(k string, r record) bool {
			return k >= string(o.Key) && (len(o.End) == 0 || k < string(o.End)) && !r.expired(m.time)
		})
		out.Deleted = uint64(before - len(m.keys))
		return out, out.Deleted > 0, true
	case Delete:
		if old.version > 0 {
			out.Deleted = 1
			delete(m.keys, old.key)
		}
		return out, out.Deleted > 0, true
	case Put:
		next.value, next.deadline = string(o.Value), 0
		if o.TTL > 0 {
			next.deadline = m.time + o.TTL
		}
	case PutKeepTTL:
		if old.version == 0 {
			return out, false, false
		}
		next.value = string(o.Value)
	case Refresh:
		if old.version > 0 {
			out.Number, old.deadline = 1, m.time+o.TTL
			m.keys[old.key] = old
		}
		return out, false, true
	case Append:
		next.value = old.value + string(o.Value)
		out.Length = uint64(len(next.value))
	case Increment:
		n, err := strconv.ParseInt(cmp.Or(old.value, "0"), 10, 64)
		if err != nil || (old.version > 0 && old.value == "") {
			return out, false, false
		}
		out.Number = n + o.Delta
		next.value = strconv.FormatInt(out.Number, 10)
	}
	m.keys[next.key] = next
	return out, true, true
}

// expire removes up to budget expired keys, in (deadline, key) order.
func (m *model) expire(budget int) {
	var due []record
	for _, r := range m.keys {
		if r.expired(m.time) {
			due = append(due, r)
		}
	}
	slices.SortFunc(due, func(a, b record) int { return cmp.Or(cmp.Compare(a.deadline, b.deadline), cmp.Compare(a.key, b.key)) })
	for _, r := range due[:min(len(due), budget)] {
		delete(m.keys, r.key)
	}
	if len(due) > 0 {
		m.revision++
	}
}

// requireEqual requires s to match the model in its records, digest, size and revision.
func (m *model) requireEqual(t require.TestingT, s *State) {
	var sum, size uint64
	var want, got []record
	for _, k := range slices.Sorted(maps.Keys(m.keys)) {
		r := m.keys[k]
		want = append(want, r)
		sum += cow.Hash(kindKey, r.append(nil))
		size += keyOverhead + uint64(len(r.key)+len(r.value))
	}
	s.keys.keys.Ascend("", func(p packed) bool { got = append(got, p.unpack()); return true })
	require.Equal(t, want, got)
	slices.Reverse(got)
	require.Equal(t, got, slices.Collect(s.keys.descending("", "")))
	require.Equal(t, []uint64{sum, size, m.revision}, []uint64{s.keys.keys.Sum(), s.KeySpaceBytes(), s.Revision()})
}

// mixesAt returns the sets of kinds from which a transaction draws. Only a few have PutKeepTTL, which
// fails most long transactions.
func mixesAt(level uint64) [][]Kind {
	basic := []Kind{Put, Put, Put, Put, Put, Put, Append, Increment, Delete, DeleteRange}
	if level < refreshLevel {
		return [][]Kind{basic}
	}
	return [][]Kind{basic, append(basic, Refresh, Refresh), append(basic, Refresh, PutKeepTTL), {Refresh}, {Refresh, PutKeepTTL}}
}

// TestKeySpaceMatchesMapModel runs the same transactions on a state and on a plain map while time
// advances. During the test, many keys have expired but have not been removed yet (G6).
func TestKeySpaceMatchesMapModel(t *testing.T) {
	slow.Property(t)
	const budget = 3
	rapid.Check(t, func(rt *rapid.T) {
		w := newWorld(t, Change{RemovalsPerEntry, budget})
		if rapid.Bool().Draw(rt, "level 7") {
			w.apply(&Entry{NewLevel: refreshLevel})
		}
		mixes := mixesAt(w.s.Level())
		m := &model{keys: map[string]record{}}
		key := func(n int) []byte { return fmt.Appendf(nil, "k%03d%s", n, strings.Repeat("x", n&1*150)) }
		for range rapid.IntRange(1, 40).Draw(rt, "transactions") {
			w.time += rapid.Uint64Range(0, 500).Draw(rt, "pass")
			m.time = w.time
			var ops []Op
			kinds := rapid.SampledFrom(mixes).Draw(rt, "mix")
			for range rapid.IntRange(1, 50).Draw(rt, "operations") {
				n := rapid.IntRange(0, 200).Draw(rt, "key")
				o := Op{Kind: rapid.SampledFrom(kinds).Draw(rt, "kind"), Key: key(n)}
				switch o.Kind {
				case Refresh:
					o.TTL = rapid.SampledFrom([]uint64{100, 1000}).Draw(rt, "ttl")
				case Put:
					o.Value = []byte(strings.Repeat("1", rapid.IntRange(0, 3).Draw(rt, "length")))
					o.TTL = rapid.SampledFrom([]uint64{0, 100, 1000}).Draw(rt, "ttl")
				case Append, PutKeepTTL:
					o.Value = []byte("2")
				case Increment:
					o.Delta = 5
				case DeleteRange:
					o.End = rapid.SampledFrom([][]byte{key(n + 5), key(n + 90), key(n - 1), nil}).Draw(rt, "end")
				}
				ops = append(ops, o)
			}
			results, ok := m.run(ops)
			a := w.run(&Command{Kind: Transaction, Txn: Txn{Then: ops}})
			require.Equal(t, ok, a.Failure == NoFailure)
			require.Equal(t, results, a.Ops)
			m.expire(budget)
			m.requireEqual(t, w.s)
		}
	})
}

// append appends the canonical encoding of the record, including r.value.
func (r *record) append(b []byte) []byte { return r.appendWithValue(b, []byte(r.value)) }
