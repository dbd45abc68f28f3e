// Package cow provides copy-on-write trees with O(1) copies and incrementally updated digests.
//
// Table holds records of any type in order, and HashTable without an order. Ranges holds many small
// records and supports range deletion and expiry. Stored records are immutable, so one goroutine can
// read a copy while another modifies the original.
//
// Table and Index are interfaces to keep builds fast. The Go compiler instantiates all methods of a
// generic struct in every package that can reach it, even through unexported fields. With structs,
// each importer of fsm would compile about 20 B-trees again, which takes over 10 CPU-seconds.
package cow

import (
	"github.com/cespare/xxhash/v2"
	"github.com/tidwall/btree"
)

// Record is an element of a Table: a value, or a pointer to an immutable one.
type Record interface {
	// Append appends the canonical encoding of all fields, as stored in a snapshot.
	Append([]byte) []byte
}

// Table is an ordered map with a digest. Only one goroutine may use a table that NewTable returned,
// even for reads. A copy that is not modified may be read concurrently.
type Table[K any, R Record] interface {
	// Copy returns an independent table with the same records, in O(1).
	Copy() Table[K, R]
	// Set stores a record, and returns the one that it replaced.
	Set(key K, rec R) (old R, replaced bool)
	// Push appends a record whose key is greater than all existing keys. For any other key, it
	// returns false and changes nothing.
	Push(key K, rec R) bool
	// Delete removes a record and returns it.
	Delete(key K) (old R, found bool)
	// Get returns the record at key.
	Get(key K) (R, bool)
	// Min returns the first record.
	Min() (R, bool)
	// Ascend calls f for each record at or after the given key, in order, until f returns false. f
	// must not modify the table.
	Ascend(from K, f func(R) bool)
	// Scan is like Ascend, but starts at the first record.
	Scan(f func(R) bool)
	// Between returns the records whose keys are in [first, last]. Prefer it to Ascend on hot
	// paths, because a closure that is passed through an interface is allocated on the heap.
	Between(first, last K) []R
	// Len returns the number of records.
	Len() int
	// Kind returns the kind given to NewTable.
	Kind() byte
	// Sum returns the digest: the sum of all record hashes, modulo 2^64. It does not depend on the
	// order in which the records were written.
	Sum() uint64
}

type table[K any, R Record] struct {
	tree    *btree.BTreeG[entry[K, R]]
	kind    byte
	sum     uint64
	scratch []byte
	near    *btree.PathHint // where the last search ended; nil in a copy
}

type entry[K any, R Record] struct {
	key  K
	rec  R
	hash uint64
}

// NewTable returns an empty table. The kind is part of each record's hash, so moving a record to
// another table changes the combined digest.
func NewTable[K any, R Record](kind byte, less func(a, b K) bool) Table[K, R] {
	byKey := func(a, b entry[K, R]) bool { return less(a.key, b.key) }
	tree := btree.NewBTreeGOptions(byKey, btree.Options{NoLocks: true})
	return &table[K, R]{tree: tree, kind: kind, near: new(btree.PathHint)}
}

// Hash returns the hash of an encoded record in a table of the given kind. It is the XXH64 hash of
// the kind byte followed by the record.
func Hash(kind byte, record []byte) uint64 {
	var h xxhash.Digest
	h.Reset()
	_, _ = h.Write([]byte{kind}) // writing to a hash never fails
	_, _ = h.Write(record)
	return h.Sum64()
}

func (t *table[K, R]) Copy() Table[K, R] {
	return &table[K, R]{tree: t.tree.Copy(), kind: t.kind, sum: t.sum}
}

func (t *table[K, R]) Set(key K, rec R) (old R, replaced bool) {
	e := t.entry(key, rec)
	was, replaced := t.tree.SetHint(e, t.near)
	t.sum += e.hash - was.hash
	return was.rec, replaced
}

func (t *table[K, R]) Push(key K, rec R) bool {
	e := t.entry(key, rec)
	if last, ok := t.tree.Max(); ok && !t.tree.Less(last, e) {
		return false
	}
	t.tree.Load(e)
	t.sum += e.hash
	return true
}

func (t *table[K, R]) entry(key K, rec R) entry[K, R] {
	t.scratch = rec.Append(t.scratch[:0])
	return entry[K, R]{key, rec, Hash(t.kind, t.scratch)}
}

func (t *table[K, R]) Delete(key K) (old R, found bool) {
	was, found := t.tree.DeleteHint(entry[K, R]{key: key}, t.near)
	t.sum -= was.hash
	return was.rec, found
}

func (t *table[K, R]) Get(key K) (R, bool) {
	e, ok := t.tree.GetHint(entry[K, R]{key: key}, t.near)
	return e.rec, ok
}

func (t *table[K, R]) Min() (R, bool) {
	e, ok := t.tree.Min()
	return e.rec, ok
}

func (t *table[K, R]) Ascend(from K, f func(R) bool) {
	t.tree.Ascend(entry[K, R]{key: from}, func(e entry[K, R]) bool { return f(e.rec) })
}

func (t *table[K, R]) Scan(f func(R) bool) {
	t.tree.Scan(func(e entry[K, R]) bool { return f(e.rec) })
}

func (t *table[K, R]) Between(first, last K) (found []R) {
	end := entry[K, R]{key: last}
	t.tree.Ascend(entry[K, R]{key: first}, func(e entry[K, R]) bool {
		if t.tree.Less(end, e) {
			return false
		}
		found = append(found, e.rec)
		return true
	})
	return found
}

func (t *table[K, R]) Len() int { return t.tree.Len() }

func (t *table[K, R]) Kind() byte { return t.kind }

func (t *table[K, R]) Sum() uint64 { return t.sum }
