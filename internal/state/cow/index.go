package cow

import "github.com/tidwall/btree"

// Index is an ordered set without a digest, for data derived from the records of a Table. It has
// the same concurrency rules as a Table.
type Index[E any] interface {
	// Copy returns an independent index with the same elements, in O(1).
	Copy() Index[E]
	// Add inserts e, replacing an element that is equal in the index's order.
	Add(e E)
	// Remove deletes e.
	Remove(e E)
	// Get returns the element that equals e in the index's order.
	Get(e E) (E, bool)
	// Min returns the first element.
	Min() (E, bool)
	// Ceiling returns the first element at or after e.
	Ceiling(e E) (E, bool)
	// Ascend calls f for each element at or after e, in order, until f returns false. f must not
	// modify the index.
	Ascend(e E, f func(E) bool)
	// Descend is like Ascend for the elements at or before e, in reverse order.
	Descend(e E, f func(E) bool)
	// Len returns the number of elements.
	Len() int
}

type index[E any] struct {
	tree *btree.BTreeG[E]
	near *btree.PathHint // where the last search ended; nil in a copy
}

// NewIndex returns an empty index.
func NewIndex[E any](less func(a, b E) bool) Index[E] {
	return &index[E]{btree.NewBTreeGOptions(less, btree.Options{NoLocks: true}), new(btree.PathHint)}
}

func (x *index[E]) Copy() Index[E] { return &index[E]{tree: x.tree.Copy()} }

func (x *index[E]) Add(e E) { x.tree.SetHint(e, x.near) }

func (x *index[E]) Remove(e E) { x.tree.DeleteHint(e, x.near) }

func (x *index[E]) Get(e E) (E, bool) { return x.tree.GetHint(e, x.near) }

func (x *index[E]) Min() (E, bool) { return x.tree.Min() }

func (x *index[E]) Ceiling(e E) (least E, ok bool) {
	x.tree.AscendHint(e, func(found E) bool {
		least, ok = found, true
		return false
	}, x.near)
	return least, ok
}

func (x *index[E]) Ascend(e E, f func(E) bool) { x.tree.Ascend(e, f) }

func (x *index[E]) Descend(e E, f func(E) bool) { x.tree.Descend(e, f) }

func (x *index[E]) Len() int { return x.tree.Len() }
