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

	"github.com/kvonce/kvonce/internal/cow"
)

// model is the key space as a plain map that is copied for each command.
type model struct {
	keys           map[string]record
	revision, time uint64
}

// run runs operations, all or none, and tells what they answered.
func (m *model) run(ops []Op) (answers []OpResult, ok bool) {
	before := maps.Clone(m.keys)
	changed := false
	for _, o := range ops {
		out, touched, ok := m.op(&o)
		if !ok {
			m.keys = before
			return nil, false
		}
		answers, changed = append(answers, out), changed || touched
	}
	if changed {
		m.revision++
	}
	return answers, true
}

func (m *model) op(o *Op) (out OpResult, changed, ok bool) {
	was := m.keys[string(o.Key)]
	if was.expired(m.time) {
		was = record{}
	}
	next := record{key: string(o.Key), create: was.create, mod: m.revision + 1, version: was.version + 1, deadline: was.deadline}
	if was.version == 0 {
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
		if was.version > 0 {
			out.Deleted = 1
			delete(m.keys, was.key)
		}
		return out, out.Deleted > 0, true
	case Put:
		next.value, next.deadline = string(o.Value), 0
		if o.TTL > 0 {
			next.deadline = m.time + o.TTL
		}
	case Append:
		next.value = was.value + string(o.Value)
		out.Length = uint64(len(next.value))
	case Increment:
		n, err := strconv.ParseInt(cmp.Or(was.value, "0"), 10, 64)
		if err != nil || was.version > 0 && was.value == "" {
			return out, false, false
		}
		out.Number = n + o.Delta
		next.value = strconv.FormatInt(out.Number, 10)
	}
	m.keys[next.key] = next
	return out, true, true
}

// expire removes what is due, the earliest first, and then the lowest key.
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

// requireEqual compares all that is kept, and what is derived from it.
func (m *model) requireEqual(t require.TestingT, s *State) {
	var sum, size uint64
	var want, got []record
	for _, k := range slices.Sorted(maps.Keys(m.keys)) {
		r := m.keys[k]
		want = append(want, r)
		sum += cow.Hash(kindKey, r.append(nil))
		size += keyOverhead + uint64(len(r.key)+len(r.value))
	}
	s.keys.keys.Ascend("", func(p packed) bool { got = append(got, p.open()); return true })
	require.Equal(t, want, got)
	require.Equal(t, []uint64{sum, size, m.revision}, []uint64{s.keys.keys.Sum(), s.KeySpaceBytes(), s.Revision()})
}

// TestKeySpaceAgainstAMap runs the same transactions on a state and on a plain map, time passing, with many keys that have
// expired and not been removed yet (G6).
func TestKeySpaceAgainstAMap(t *testing.T) {
	const budget = 3
	rapid.Check(t, func(rt *rapid.T) {
		w := newWorld(t, Change{RemovalsPerEntry, budget})
		m := &model{keys: map[string]record{}}
		key := func(n int) []byte { return fmt.Appendf(nil, "k%03d%s", n, strings.Repeat("x", n&1*150)) }
		for range rapid.IntRange(1, 40).Draw(rt, "transactions") {
			w.time += rapid.Uint64Range(0, 500).Draw(rt, "pass")
			m.time = w.time
			var ops []Op
			for range rapid.IntRange(1, 50).Draw(rt, "operations") {
				n := rapid.IntRange(0, 200).Draw(rt, "key")
				o := Op{Kind: rapid.SampledFrom([]Kind{Put, Put, Put, Put, Put, Put, Append, Increment, Delete, DeleteRange}).Draw(rt, "kind"), Key: key(n)}
				switch o.Kind {
				case Put:
					o.Value = []byte(strings.Repeat("1", rapid.IntRange(0, 3).Draw(rt, "length")))
					o.TTL = rapid.SampledFrom([]uint64{0, 100, 1000}).Draw(rt, "ttl")
				case Append:
					o.Value = []byte("2")
				case Increment:
					o.Delta = 5
				case DeleteRange:
					o.End = rapid.SampledFrom([][]byte{key(n + 5), key(n + 90), key(n - 1), nil}).Draw(rt, "end")
				}
				ops = append(ops, o)
			}
			answers, ok := m.run(ops)
			a := w.run(&Command{Kind: Transaction, Txn: Txn{Then: ops}})
			require.Equal(t, ok, a.Failure == NoFailure)
			require.Equal(t, answers, a.Ops)
			m.expire(budget)
			m.requireEqual(t, w.s)
		}
	})
}

// append appends the canonical bytes of a record with its own value.
func (r *record) append(b []byte) []byte { return r.appendWith(b, []byte(r.value)) }
