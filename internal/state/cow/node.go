package cow

import (
	"math"
	"slices"

	"github.com/cespare/xxhash/v2"
)

const (
	// full is the number of elements at which a node is split.
	full = 32
	// small is the threshold for merging. A node with at most this many elements is merged with a
	// neighbor, if both fit in one node.
	small = full / 4
)

// owner identifies a table between two calls of Copy. Nodes created in that period are not shared,
// so they can be modified in place.
type owner struct{ _ byte }

// node holds either records (a leaf) or branches. All leaves have the same depth. Only the root may
// be empty.
type node[R Canonical] struct {
	owner    *owner // the table that may modify the node in place
	total    total
	records  []R
	branches []branch[R]
}

// branch points to a child node. The "first" field is a lower bound on the child's keys, except in
// a node's leftmost branch.
type branch[R Canonical] struct {
	first string
	node  *node[R]
}

// total summarizes all records below a node.
type total struct {
	count        int
	digest, size uint64
	last         uint64 // the latest time at which all the records are still unexpired
}

const forever = math.MaxUint64

func totalOf[R Canonical](kind byte, r R) total {
	if r == "" {
		return total{last: forever}
	}
	var h xxhash.Digest
	h.Reset()
	_, _ = h.Write([]byte{kind}) // writing to a hash never fails
	_, _ = h.WriteString(string(r))
	return total{count: 1, digest: h.Sum64(), size: r.Size(), last: lastOf(r)}
}

// lastOf returns the latest time at which a record is still unexpired. For a record without a
// deadline, 0 minus 1 wraps around to the constant named forever.
func lastOf[R Canonical](r R) uint64 { return r.Deadline() - 1 }

func (t *total) add(o total) {
	t.count, t.digest, t.size, t.last = t.count+o.count, t.digest+o.digest, t.size+o.size, min(t.last, o.last)
}

// subtract removes o from the total. It does not update t.last, which the caller must recompute.
func (t *total) subtract(o total) {
	t.count, t.digest, t.size = t.count-o.count, t.digest-o.digest, t.size-o.size
}

func newLeaf[R Canonical]() *node[R] { return &node[R]{total: total{last: forever}} }

func (n *node[R]) leaf() bool { return len(n.branches) == 0 }

func (n *node[R]) len() int { return len(n.records) + len(n.branches) }

// branch returns the position of the child that covers key.
func (n *node[R]) branch(key string) int {
	low, high := 1, len(n.branches)
	for low < high {
		if i := (low + high) / 2; n.branches[i].first <= key {
			low = i + 1
		} else {
			high = i
		}
	}
	return low - 1
}

// place returns the position of key in a leaf, and whether a record is stored there.
func (n *node[R]) place(key string) (int, bool) {
	low, high := 0, len(n.records)
	for low < high {
		i := (low + high) / 2
		switch at := n.records[i].Key(); {
		case at == key:
			return i, true
		case at < key:
			low = i + 1
		default:
			high = i
		}
	}
	return low, false
}

// soonest returns the position of the record or child that expires first.
func (n *node[R]) soonest() int {
	if n.leaf() {
		return slices.IndexFunc(n.records, func(r R) bool { return lastOf(r) == n.total.last })
	}
	return slices.IndexFunc(n.branches, func(b branch[R]) bool { return b.node.total.last == n.total.last })
}

// sum recomputes the node's total from its records or children.
func (n *node[R]) sum(kind byte) total {
	t := total{last: forever}
	for _, r := range n.records {
		t.add(totalOf(kind, r))
	}
	for _, b := range n.branches {
		t.add(b.node.total)
	}
	return t
}

// last returns the latest time at which all the records below the node are still unexpired.
func (n *node[R]) last() uint64 {
	last := uint64(forever)
	for _, r := range n.records {
		last = min(last, lastOf(r))
	}
	for _, b := range n.branches {
		last = min(last, b.node.total.last)
	}
	return last
}

func (n *node[R]) ascend(from string, f func(R) bool) bool {
	if n.leaf() {
		i, _ := n.place(from)
		for _, r := range n.records[i:] {
			if !f(r) {
				return false
			}
		}
		return true
	}
	for _, b := range n.branches[n.branch(from):] {
		if !b.node.ascend(from, f) {
			return false
		}
	}
	return true
}

func (n *node[R]) descend(before string, f func(R) bool) bool {
	records, branches := n.records, n.branches
	if before != "" && n.leaf() {
		i, _ := n.place(before)
		records = records[:i]
	} else if before != "" {
		branches = branches[:n.branch(before)+1]
	}
	for _, r := range slices.Backward(records) {
		if !f(r) {
			return false
		}
	}
	for _, b := range slices.Backward(branches) {
		if !b.node.descend(before, f) {
			return false
		}
	}
	return true
}

func (n *node[R]) count(from, to string, now uint64) (count int) {
	if from == "" && to == "" && n.total.last >= now {
		return n.total.count
	}
	for _, r := range n.records {
		if isLiveIn(r, from, to, now) {
			count++
		}
	}
	for i, b := range n.branches {
		if low, high, overlaps := n.partOf(i, from, to); overlaps {
			count += b.node.count(low, high, now)
		}
	}
	return count
}

// isLiveIn reports whether a record is in [from, to) and has not expired.
func isLiveIn[R Canonical](r R, from, to string, now uint64) bool {
	return r.Key() >= from && (to == "" || r.Key() < to) && lastOf(r) >= now
}

// partOf returns the part of the range [from, to) that child i covers. A bound is empty unless the
// child contains that end of the range.
func (n *node[R]) partOf(i int, from, to string) (low, high string, overlaps bool) {
	first, last := n.branch(from), len(n.branches)-1
	if to != "" {
		last = n.branch(to)
	}
	if i == first {
		low = from
	}
	if i == last {
		high = to
	}
	return low, high, first <= i && i <= last
}
