package check

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Counter checks counters that start at 0 and are incremented by 1:
//
//   - Each increment returns a distinct value, and all its attempts return the same value.
//   - The values of increments and reads are consistent with real time.
//   - If no increment returned a certain value, an increment whose response is unknown explains it.
//
// If a key has increments but no final read, the verdict is undecided.
func Counter(ops []history.Operation) history.CheckerReport {
	f := &findings{checker: "counter"}
	keys, groups := byKey(merged(ops, history.Increment, history.Count))
	increments, reads := 0, 0
	for _, key := range keys {
		c := newCounter(f, key, groups[key])
		c.check()
		increments += len(c.acked) + len(c.unresolved)
		reads += len(c.reads)
	}
	return f.verdict("%d increments and %d reads of %d counters", increments, reads, len(keys))
}

// counter holds the operations on one key for the Counter checker.
type counter struct {
	*findings
	key          string
	acked        []*history.Operation // increments whose result is known
	unresolved   []*history.Operation // increments that have no result but may have been applied
	knownApplied int                  // number of unresolved increments that are known to have been applied
	failed       []uint64
	reads        []*history.Operation
	final        *history.Operation
}

// newCounter classifies the operations on a key by kind and outcome.
func newCounter(f *findings, key string, ops []*history.Operation) *counter {
	c := &counter{findings: f, key: key, final: finalRead(ops)}
	for _, op := range ops {
		if op.Kind == history.Increment && op.Argument != "" && op.Argument != "1" {
			f.undecided("increment %d of %s has delta %s, expected 1", op.ID, key, op.Argument)
		}
		switch {
		case op.Kind == history.Count:
			if op.Outcome == history.Applied {
				c.reads = append(c.reads, op)
			}
		case op.Outcome == history.Failed:
			c.failed = append(c.failed, op.ID)
		case op.Outcome == history.Applied && op.Number != 0:
			c.acked = append(c.acked, op)
		default:
			c.unresolved = append(c.unresolved, op)
			if op.Outcome == history.Applied {
				c.knownApplied++
			}
		}
	}
	return c
}

func (c *counter) check() {
	if c.final == nil && len(c.acked)+len(c.unresolved) > 0 {
		c.undecided("%s has no final read", c.key)
	}
	c.checkAttempts()
	c.checkRepeated()
	steps := c.steps()
	for _, found := range findContradictions(steps) {
		found.report(c.findings, c.final)
	}
	c.checkGaps(steps)
}

// checkAttempts checks that all attempts of an increment returned the same value.
func (c *counter) checkAttempts() {
	for _, op := range c.acked {
		for _, a := range op.Attempts {
			if a.Outcome == history.Applied && a.Number != 0 && a.Number != op.Number {
				c.add(WrongResponse, c.key, []uint64{op.ID}, "attempts of increment %d returned %d and %d", op.ID, op.Number, a.Number)
			}
		}
	}
}

// checkRepeated checks that no two increments returned the same value.
func (c *counter) checkRepeated() {
	first := map[int64]*history.Operation{}
	for _, op := range c.acked {
		if other := first[op.Number]; other != nil {
			c.add(RepeatedValue, c.key, []uint64{other.ID, op.ID}, "increments %d and %d both returned %d", other.ID, op.ID, op.Number)
			continue
		}
		first[op.Number] = op
	}
}

// steps returns a step for each read and for each increment with a known result.
func (c *counter) steps() (steps []step) {
	for _, op := range c.acked {
		steps = append(steps, step{op, writePlace(int(op.Number))})
	}
	for _, read := range c.reads {
		if !linearizable(read) {
			stale := *read
			stale.Start = 0
			read = &stale
		}
		steps = append(steps, step{read, readPlace(int(read.Number))})
	}
	return steps
}

// gap is a counter value that no increment returned.
type gap struct {
	value  int64
	seenBy *history.Operation // the earliest-ending operation that saw this value or a higher one
}

// checkGaps matches each gap with an unresolved increment that was sent before any operation saw
// the gap's value. Gaps and increments are both in time order, so the earliest increment is matched
// with the lowest gap. If this greedy matching fails, no other matching can succeed.
func (c *counter) checkGaps(sorted []step) {
	gaps := c.gaps(sorted)
	if len(gaps) > len(c.unresolved) {
		c.reportGap(gaps[len(c.unresolved)], "more values are missing than the %d increments without a response can explain", len(c.unresolved))
		return
	}
	slices.SortStableFunc(c.unresolved, func(a, b *history.Operation) int { return cmp.Compare(a.Start, b.Start) })
	for i, g := range gaps {
		if c.unresolved[i].Start > g.seenBy.End {
			c.reportGap(g, "fewer than %d increments without a response were sent before operation %d ended at %d", i+1, g.seenBy.ID, g.seenBy.End)
			return
		}
	}
	if c.final != nil && len(gaps) < c.knownApplied {
		c.add(LostWrite, c.key, []uint64{c.final.ID}, "%d increments were applied without a known response, but only %d values are left for them", c.knownApplied, len(gaps))
	}
}

// reportGap records a violation for a value that no increment explains. The cause is either a
// duplicate effect or a failed increment that was executed.
func (c *counter) reportGap(g gap, why string, args ...any) {
	text := fmt.Sprintf("no increment returned %d: ", g.value) + fmt.Sprintf(why, args...)
	if len(c.failed) > 0 {
		text += fmt.Sprintf("; or one of the %d failed increments was executed", len(c.failed))
	}
	c.add(DuplicateEffect, c.key, append([]uint64{g.seenBy.ID}, c.failed...), "%s", text)
}

// gaps returns the missing values in ascending order, up to the highest value seen. If the
// unresolved increments are too few to explain all missing values, it returns only the highest
// missing values.
func (c *counter) gaps(sorted []step) (gaps []gap) {
	if len(sorted) == 0 {
		return nil
	}
	last := len(sorted) - 1
	// Values greater than or equal to the variable next have already been handled.
	seenBy, next := sorted[last].op, sorted[last].value()+1
	addGaps := func(above int64) {
		for next--; next > above && len(gaps) <= len(c.unresolved); next-- {
			gaps = append(gaps, gap{next, seenBy})
		}
	}
	for _, s := range slices.Backward(sorted) {
		addGaps(s.value())
		next = s.value() + 1
		if s.op.Kind.Writes() {
			next = s.value()
		}
		if s.op.End < seenBy.End {
			seenBy = s.op
		}
	}
	addGaps(0)
	slices.Reverse(gaps)
	return gaps
}
