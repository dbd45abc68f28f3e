package watch

import (
	"slices"
	"strings"
)

// Range is the set of keys in [Start, End). An empty End means that there is no upper bound.
type Range struct{ Start, End string }

func (r Range) contains(key string) bool { return key >= r.Start && r.endsAfter(key) }

func (r Range) endsAfter(key string) bool { return r.End == "" || key < r.End }

func (r Range) overlaps(o Range) bool { return r.endsAfter(o.Start) && o.endsAfter(r.Start) }

func (r Range) union(o Range) Range {
	if o.End == "" || !r.endsAfter(o.End) {
		r.End = o.End
	}
	return Range{min(r.Start, o.Start), r.End}
}

func (r Range) clone() Range { return Range{strings.Clone(r.Start), strings.Clone(r.End)} }

// prefix returns a prefix that all keys in the range share. It tries to make the prefix as long as
// possible.
func (r Range) prefix() string {
	n := 0
	for n < len(r.Start) && n < len(r.End) && r.Start[n] == r.End[n] {
		n++
	}
	// For example, all keys in [a/b, a/c) start with a/b.
	if n < len(r.Start) && n == len(r.End)-1 && r.End[n]-1 == r.Start[n] {
		n++
	}
	return r.Start[:n]
}

// rangeIndex finds the watchers of a key by looking up the key's prefixes, so that watchers of
// other keys add almost no cost. The zero value is ready to use.
type rangeIndex struct {
	byPrefix map[string]map[*Watcher]struct{}
	// lengths holds the distinct prefix lengths in ascending order. counts holds the number of
	// prefixes of each length.
	lengths []int
	counts  map[int]int
}

func (x *rangeIndex) add(w *Watcher) {
	if x.byPrefix == nil {
		x.byPrefix, x.counts = map[string]map[*Watcher]struct{}{}, map[int]int{}
	}
	if x.byPrefix[w.prefix] == nil {
		x.byPrefix[w.prefix] = map[*Watcher]struct{}{}
		n := len(w.prefix)
		if x.counts[n]++; x.counts[n] == 1 {
			i, _ := slices.BinarySearch(x.lengths, n)
			x.lengths = slices.Insert(x.lengths, i, n)
		}
	}
	x.byPrefix[w.prefix][w] = struct{}{}
}

func (x *rangeIndex) remove(w *Watcher) {
	delete(x.byPrefix[w.prefix], w)
	if len(x.byPrefix[w.prefix]) > 0 {
		return
	}
	delete(x.byPrefix, w.prefix)
	n := len(w.prefix)
	if x.counts[n]--; x.counts[n] == 0 {
		delete(x.counts, n)
		i, _ := slices.BinarySearch(x.lengths, n)
		x.lengths = slices.Delete(x.lengths, i, i+1)
	}
}

// removeMatching removes the watchers of a key and passes them to f.
func (x *rangeIndex) removeMatching(key string, f func(*Watcher)) {
	// Iterate backward, because removing a watcher may delete the current entry from x.lengths.
	for i := len(x.lengths) - 1; i >= 0; i-- {
		if x.lengths[i] > len(key) {
			continue
		}
		for w := range x.byPrefix[key[:x.lengths[i]]] {
			if w.keys.contains(key) {
				x.remove(w)
				f(w)
			}
		}
	}
}

// removeIf removes the watchers whose range satisfies a condition and passes them to f.
func (x *rangeIndex) removeIf(condition func(Range) bool, f func(*Watcher)) {
	for _, watchers := range x.byPrefix {
		for w := range watchers {
			if condition(w.keys) {
				x.remove(w)
				f(w)
			}
		}
	}
}
