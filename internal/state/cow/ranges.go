package cow

// Canonical is a record in its canonical encoding, as stored in a snapshot.
type Canonical interface {
	~string
	// Key returns the part of the encoding by which records are ordered.
	Key() string
	// Size returns the record's contribution to the size of its table.
	Size() uint64
	// Deadline returns the time at which the record expires, or 0 if it never does.
	Deadline() uint64
}

// Ranges is an ordered map with a digest, like Table. It also tracks the total size of its records
// and the next record to expire, and it deletes any range in logarithmic time. Create one with
// NewRanges. Only one goroutine may use it, but a copy that is not modified may be read
// concurrently.
type Ranges[R Canonical] struct {
	kind  byte
	root  *node[R]
	owner *owner // marks the nodes that are not shared with a copy; nil if all nodes are shared
}

// NewRanges returns an empty table. The kind argument has the same meaning as in NewTable.
func NewRanges[R Canonical](kind byte) *Ranges[R] {
	return &Ranges[R]{kind: kind, root: newLeaf[R]()}
}

// Copy returns an independent table with the same records, in O(1).
func (t *Ranges[R]) Copy() *Ranges[R] {
	t.owner = nil
	return &Ranges[R]{kind: t.kind, root: t.root}
}

// Len returns the number of records.
func (t *Ranges[R]) Len() int { return t.root.total.count }

// Size returns the sum of the sizes of all records.
func (t *Ranges[R]) Size() uint64 { return t.root.total.size }

// Sum returns the digest, which equals the digest of a Table with the same kind and records.
func (t *Ranges[R]) Sum() uint64 { return t.root.total.digest }

// Get returns the record at key, or "" if there is none.
func (t *Ranges[R]) Get(key string) R {
	n := t.root
	for !n.leaf() {
		n = n.branches[n.branch(key)].node
	}
	if i, found := n.place(key); found {
		return n.records[i]
	}
	return ""
}

// Due returns the record with the earliest deadline, or "" if no record has a deadline. Among
// records with the same deadline, it returns the one with the lowest key.
func (t *Ranges[R]) Due() R {
	n := t.root
	if n.total.last == forever {
		return ""
	}
	for !n.leaf() {
		n = n.branches[n.soonest()].node
	}
	return n.records[n.soonest()]
}

// Ascend calls f for each record at or after the given key, in order, until f returns false. f must
// not modify the table.
func (t *Ranges[R]) Ascend(from string, f func(R) bool) { t.root.ascend(from, f) }

// Descend calls f for each record before the given key, in reverse order, until f returns false. An
// empty key means no upper bound. f must not modify the table.
func (t *Ranges[R]) Descend(before string, f func(R) bool) { t.root.descend(before, f) }

// Count returns the number of records in [from, to) that have not expired at the given time. An
// empty "to" argument means no upper bound. It visits only the ends of the range, and the nodes that
// have an expired record.
func (t *Ranges[R]) Count(from, to string, now uint64) int { return t.root.count(from, to, now) }

// Set stores a record, and returns the one that it replaced, or "" if there was none.
func (t *Ranges[R]) Set(r R) (old R) {
	c := t.change()
	t.root = c.own(t.root)
	if at := c.set(t.root, r); t.root.len() == full {
		t.root = c.above(t.root)
		c.split(t.root, 0, at)
	}
	return c.old
}

// Push appends a record whose key is greater than all existing keys. For any other key, it returns
// false and changes nothing.
func (t *Ranges[R]) Push(r R) bool {
	n := t.root
	for !n.leaf() {
		n = n.branches[len(n.branches)-1].node
	}
	if last := len(n.records) - 1; last >= 0 && n.records[last].Key() >= r.Key() {
		return false
	}
	t.Set(r)
	return true
}

// Delete removes a record and returns it, or "" if there was none.
func (t *Ranges[R]) Delete(key string) (old R) {
	if t.Get(key) == "" {
		return ""
	}
	c := t.change()
	t.root = c.own(t.root)
	c.delete(t.root, key)
	t.shrink()
	return c.old
}

// DeleteRange removes the records in [from, to) that have not expired at the given time, and
// returns how many it removed. An empty "to" argument means no upper bound.
func (t *Ranges[R]) DeleteRange(from, to string, now uint64) int {
	c, before := t.change(), t.Len()
	if t.root = c.cut(t.root, from, to, now); t.root == nil {
		t.root = newLeaf[R]()
	}
	t.shrink()
	return before - t.Len()
}

func (t *Ranges[R]) change() change[R] {
	if t.owner == nil {
		t.owner = new(owner)
	}
	return change[R]{kind: t.kind, owner: t.owner}
}

// shrink promotes the root's child to be the new root if it is the only child.
func (t *Ranges[R]) shrink() {
	for !t.root.leaf() && len(t.root.branches) == 1 {
		t.root = t.root.branches[0].node
	}
}
