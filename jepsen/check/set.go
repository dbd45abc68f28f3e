package check

import (
	"cmp"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Set checks grow-only sets. Each put adds a unique key, and each scan returns all keys under a
// prefix in sorted order.
//
// Every scan must return a state that existed, so for any two scans, one must be a subset of the
// other. A linearizable scan must include every key that was acknowledged before the scan began,
// and no key that was sent after the scan ended. If a prefix has no final scan, the verdict is
// undecided.
func Set(ops []history.Operation) history.CheckerReport {
	f := &findings{checker: "set"}
	all := merged(ops, history.Put, history.Scan)
	scans := slices.DeleteFunc(slices.Clone(all), func(op *history.Operation) bool { return op.Kind != history.Scan })
	prefixes, groups := byKey(scans)
	puts := 0
	for _, prefix := range prefixes {
		s := newSet(f, prefix, all, groups[prefix])
		s.check()
		puts += len(s.puts)
	}
	if len(prefixes) == 0 {
		f.undecided("no scan")
	}
	return f.verdict("%d puts and %d scans of %d sets", puts, len(scans), len(prefixes))
}

// set holds the operations on one prefix for the Set checker.
type set struct {
	*findings
	prefix string
	puts   map[string]*history.Operation // by key
	added  []*history.Operation          // acknowledged puts, sorted by end time
	scans  []scanResult
	final  *history.Operation
}

// scanResult is a successful scan and the keys that it returned.
type scanResult struct {
	op   *history.Operation
	keys []string
	has  map[string]bool
}

func newSet(f *findings, prefix string, all, scans []*history.Operation) *set {
	s := &set{findings: f, prefix: prefix, puts: map[string]*history.Operation{}}
	var relevant []*history.Operation
	for _, op := range all {
		if op.Kind != history.Put || !strings.HasPrefix(op.Key, prefix) {
			continue
		}
		relevant = append(relevant, op)
		if known := s.puts[op.Key]; known == nil || rank(op) > rank(known) {
			s.puts[op.Key] = op
		}
		if op.Outcome == history.Applied {
			s.added = append(s.added, op)
		}
	}
	slices.SortStableFunc(s.added, func(a, b *history.Operation) int { return cmp.Compare(a.End, b.End) })
	for _, op := range scans {
		if op.Outcome == history.Applied {
			s.scans = append(s.scans, newScanResult(op))
		}
	}
	s.final = finalRead(append(relevant, scans...))
	return s
}

func newScanResult(op *history.Operation) scanResult {
	n := scanResult{op: op, keys: split(op.Answer), has: map[string]bool{}}
	for _, key := range n.keys {
		n.has[key] = true
	}
	return n
}

func (s *set) check() {
	if s.final == nil && len(s.puts) > 0 {
		s.undecided("%s has no final scan", s.prefix)
	}
	for _, n := range s.scans {
		s.checkOrder(n)
		s.checkSources(n)
		s.checkAcknowledged(n)
	}
	s.checkStates()
}

// checkOrder checks that the keys of a scan are unique and sorted.
func (s *set) checkOrder(n scanResult) {
	for i := 1; i < len(n.keys); i++ {
		switch cmp.Compare(n.keys[i-1], n.keys[i]) {
		case 0:
			s.add(DuplicateEffect, s.prefix, []uint64{n.op.ID}, "scan %d has key %q twice", n.op.ID, n.keys[i])
		case 1:
			s.add(Order, s.prefix, []uint64{n.op.ID}, "scan %d has key %q before %q", n.op.ID, n.keys[i-1], n.keys[i])
		}
	}
}

// checkSources checks that each key in a scan comes from a put that began before the scan ended and
// did not fail.
func (s *set) checkSources(n scanResult) {
	for _, key := range n.keys {
		switch put := s.puts[key]; {
		case put == nil:
			s.add(NeverSent, s.prefix, []uint64{n.op.ID}, "scan %d has key %q, which was never put", n.op.ID, key)
		case put.Outcome == history.Failed:
			s.add(FailedButExecuted, s.prefix, []uint64{n.op.ID, put.ID}, "scan %d has key %q of put %d, which was reported as never executed", n.op.ID, key, put.ID)
		case put.Start > n.op.End:
			s.add(ReadBeforeSent, s.prefix, []uint64{n.op.ID, put.ID}, "scan %d ended at %v with key %q of put %d, which began at %v", n.op.ID, runTime(n.op.End), key, put.ID, runTime(put.Start))
		}
	}
}

// checkAcknowledged checks that a linearizable scan includes every key that was acknowledged before
// the scan began.
func (s *set) checkAcknowledged(n scanResult) {
	if !linearizable(n.op) {
		return
	}
	kind := StaleRead
	if n.op == s.final {
		kind = LostWrite
	}
	for _, put := range s.added {
		if put.End >= n.op.Start {
			return
		}
		if !n.has[put.Key] {
			s.add(kind, s.prefix, []uint64{n.op.ID, put.ID}, "scan %d began at %v without key %q of put %d, acknowledged at %v", n.op.ID, runTime(n.op.Start), put.Key, put.ID, runTime(put.End))
		}
	}
}

// checkStates sorts the scans by size and checks that each scan is a subset of the next. If it is
// not, one of the two scans returned a state that never existed. Finally, checkStates calls
// checkMonotonic.
func (s *set) checkStates() {
	bySize := slices.Clone(s.scans)
	slices.SortStableFunc(bySize, func(a, b scanResult) int { return cmp.Compare(len(a.has), len(b.has)) })
	for i := 1; i < len(bySize); i++ {
		small, large := bySize[i-1], bySize[i]
		for _, key := range small.keys {
			if !large.has[key] {
				s.add(TornRead, s.prefix, []uint64{small.op.ID, large.op.ID}, "scan %d has key %q, which is missing from scan %d although that scan has at least as many keys", small.op.ID, key, large.op.ID)
				break
			}
		}
	}
	s.checkMonotonic(bySize)
}

// checkMonotonic checks that a linearizable scan returns at least as many keys as any scan that
// ended before the linearizable scan began.
func (s *set) checkMonotonic(bySize []scanResult) {
	for i, small := range bySize {
		if !linearizable(small.op) {
			continue
		}
		for _, large := range bySize[i+1:] {
			if large.op.End < small.op.Start && len(large.has) > len(small.has) {
				s.add(StaleRead, s.prefix, []uint64{small.op.ID, large.op.ID}, "scan %d began after scan %d had ended, but has %d keys, fewer than %d", small.op.ID, large.op.ID, len(small.has), len(large.has))
				break
			}
		}
	}
}
