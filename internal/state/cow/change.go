package cow

import (
	"slices"
	"strings"
)

// change is one modification of a table. It updates nodes in place if the table owns them, and
// copies them otherwise.
type change[R Canonical] struct {
	kind    byte
	owner   *owner
	old     R     // the replaced or deleted record, or ""
	was, is total // totals of the old and the new record
}

// own returns n if the table owns that node. Otherwise it returns a copy of n that the table may
// modify.
func (c *change[R]) own(n *node[R]) *node[R] {
	if n.owner == c.owner {
		return n
	}
	return &node[R]{owner: c.owner, total: n.total, records: cloneWithSpare(n.records), branches: cloneWithSpare(n.branches)}
}

// cloneWithSpare returns a copy of s with a little spare capacity.
func cloneWithSpare[E any](s []E) []E {
	if len(s) == 0 {
		return nil
	}
	return append(make([]E, 0, min(len(s)+2, full)), s...)
}

func insert[E any](s []E, i int, e E) []E {
	if len(s) == cap(s) {
		s = cloneWithSpare(s)
	}
	return slices.Insert(s, i, e)
}

// child returns the i-th child of n, copied if necessary so that it can be modified.
func (c *change[R]) child(n *node[R], i int) *node[R] {
	n.branches[i].node = c.own(n.branches[i].node)
	return n.branches[i].node
}

// set stores a record in the subtree of n, and returns the position in n that changed.
func (c *change[R]) set(n *node[R], r R) (at int) {
	if n.leaf() {
		at = c.put(n, r)
	} else {
		at = n.branch(r.Key())
		child := c.child(n, at)
		if in := c.set(child, r); child.len() == full {
			c.split(n, at, in)
			at++
		}
	}
	c.account(n)
	return at
}

func (c *change[R]) put(leaf *node[R], r R) int {
	i, found := leaf.place(r.Key())
	if found {
		c.old, leaf.records[i] = leaf.records[i], r
	} else {
		leaf.records = insert(leaf.records, i, r)
	}
	c.was, c.is = totalOf(c.kind, c.old), totalOf(c.kind, r)
	return i
}

// account updates a node's total. Its children's totals must be up to date.
func (c *change[R]) account(n *node[R]) {
	n.total.subtract(c.was)
	n.total.add(c.is)
	if c.was.last == n.total.last && c.was.last != forever {
		n.total.last = n.last()
	}
}

// above returns a new root whose only child is n.
func (c *change[R]) above(n *node[R]) *node[R] {
	return &node[R]{owner: c.owner, total: n.total, branches: append(make([]branch[R], 0, full), branch[R]{node: n})}
}

// split moves half of the elements of n's i-th child into a new right sibling. If the latest
// insertion was at the end of the child, only the last element moves, so that writing keys in
// ascending order produces full nodes.
func (c *change[R]) split(n *node[R], i, filled int) {
	left, middle := n.branches[i].node, full/2
	if filled == full-1 {
		middle = filled
	}
	right := &node[R]{owner: c.owner}
	var first string
	if left.leaf() {
		first = between(left.records[middle-1].Key(), left.records[middle].Key())
		right.records, left.records = part(left.records, middle)
	} else {
		first = left.branches[middle].first
		right.branches, left.branches = part(left.branches, middle)
	}
	right.total = right.sum(c.kind)
	left.total.subtract(right.total)
	left.total.last = left.last()
	n.branches = insert(n.branches, i+1, branch[R]{first, right})
}

// part moves s[i:] into a new slice.
func part[E any](s []E, i int) (right, left []E) {
	right = append(make([]E, 0, full), s[i:]...)
	return right, slices.Delete(s, i, len(s))
}

// between returns the shortest string s for which low < s <= high. The result is a copy, so it does
// not keep either argument in memory.
func between(low, high string) string {
	i := 0
	for i < len(low) && low[i] == high[i] {
		i++
	}
	return strings.Clone(high[:i+1])
}

// delete removes the record with the given key from the subtree of n. The record must exist.
func (c *change[R]) delete(n *node[R], key string) {
	if n.leaf() {
		i, _ := n.place(key)
		c.old = n.records[i]
		c.was, c.is = totalOf(c.kind, c.old), total{last: forever}
		n.records = slices.Delete(n.records, i, i+1)
	} else {
		i := n.branch(key)
		c.delete(c.child(n, i), key)
		c.tidy(n, i)
	}
	c.account(n)
}

// tidy removes the i-th child of n if that child is empty. If the child is small, tidy merges it
// with a neighbor that has enough capacity.
func (c *change[R]) tidy(n *node[R], i int) {
	size := n.branches[i].node.len()
	switch {
	case size == 0:
		n.branches = slices.Delete(n.branches, i, i+1)
	case size > small:
	case i > 0 && n.branches[i-1].node.len()+size < full:
		c.join(n, i-1)
	case i+1 < len(n.branches) && n.branches[i+1].node.len()+size < full:
		c.join(n, i)
	}
}

// join merges child i+1 into child i.
func (c *change[R]) join(n *node[R], i int) {
	left, right := c.child(n, i), n.branches[i+1]
	seam := len(left.branches)
	left.records = append(left.records, right.node.records...)
	left.branches = append(left.branches, right.node.branches...)
	left.total.add(right.node.total)
	n.branches = slices.Delete(n.branches, i+1, i+2)
	if seam > 0 {
		left.branches[seam].first = right.first
		c.tidy(left, seam)
		c.tidy(left, seam-1)
	}
}

// cut removes the records in [from, to) that have not expired at the given time. It returns the
// resulting node, or nil if no records remain. An empty "to" argument means no upper bound.
func (c *change[R]) cut(n *node[R], from, to string, now uint64) *node[R] {
	if from == "" && to == "" && n.total.last >= now {
		return nil
	}
	left := &node[R]{owner: c.owner}
	if n.leaf() {
		left.records = make([]R, 0, full)
		for _, r := range n.records {
			if !isLiveIn(r, from, to, now) {
				left.records = append(left.records, r)
			}
		}
		if left.len() == n.len() {
			return n
		}
	} else {
		left.branches = c.cutBranches(n, from, to, now)
		for i := len(left.branches) - 1; i >= 0; i-- {
			c.tidy(left, i)
		}
	}
	if left.len() == 0 {
		return nil
	}
	left.total = left.sum(c.kind)
	return left
}

func (c *change[R]) cutBranches(n *node[R], from, to string, now uint64) []branch[R] {
	left := make([]branch[R], 0, full)
	for i, b := range n.branches {
		if low, high, overlaps := n.partOf(i, from, to); overlaps {
			b.node = c.cut(b.node, low, high, now)
		}
		if b.node != nil {
			left = append(left, b)
		}
	}
	return left
}
