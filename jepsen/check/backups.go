package check

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

// withoutLost omits the operations that a restore to an earlier point undid.
func withoutLost(ops []history.Operation, events []history.Event) []history.Operation {
	for _, e := range events {
		if e.Type == history.Rebuilt && e.Index > 0 {
			lost := func(op history.Operation) bool { return op.Start < e.At && op.Index > e.Index }
			ops = slices.DeleteFunc(slices.Clone(ops), lost)
		}
	}
	return ops
}

// Backups checks the restores and listings of a continuous backup. It trusts only what clients saw
// and the ledger of the original cluster, which also settles the writes with unknown outcomes.
func Backups(ops []history.Operation, events []history.Event) history.CheckerReport {
	c := &backupChecker{findings: findings{checker: "backups"}, unaudited: merged(ops, history.Post)}
	for _, e := range events {
		switch e.Type {
		case history.Protected:
			c.protectedFrom = e.Index
		case history.Audited:
			c.audit(e)
		case history.Listed:
			c.checkListing(e.Listing)
		case history.Inspected:
			c.checkPoint(e.Point)
		case history.Rebuilt:
			c.inherited, c.own = append(c.inherited, ancestor{c.own, c.original, e.Index}), nil
			c.protectedFrom = 0
		}
	}
	c.needAtLeast("restored points", c.points, 1)
	c.needAtLeast("compared responses", c.responses, 1)
	c.needAtLeast("writes in a retention window", c.retained, 1)
	return c.verdict("%d clusters, %d restored points with %d stored responses; %d listings with %d retained writes",
		len(c.inherited)+1, c.points, c.responses, countEvents(events, history.Listed), c.retained)
}

// ancestor is a cluster whose history a restore took over up to an index.
type ancestor struct {
	posts    []*history.Operation
	original *history.Contents
	until    uint64
}

// backupChecker follows a series of clusters. The own, original and protectedFrom fields describe
// the current one.
type backupChecker struct {
	findings
	unaudited     []*history.Operation
	inherited     []ancestor
	own           []*history.Operation
	original      *history.Contents
	protectedFrom uint64

	points, responses, retained int
}

// audit checks a cluster itself. It must have all its own writes, and the inherited ones.
func (c *backupChecker) audit(e history.Event) {
	var later []*history.Operation
	for _, op := range c.unaudited {
		if op.Start < e.At {
			c.own = append(c.own, op)
		} else {
			later = append(later, op)
		}
	}
	c.unaudited, c.original = later, e.Contents
	c.checkContents(fmt.Sprintf("cluster %d", len(c.inherited)+1), e.Contents, math.MaxUint64)
}

// checkListing requires every write from the start of the retention window to the end of the
// shipped log. A base may be ahead of that log, and is then a range of one index.
func (c *backupChecker) checkListing(l *history.Listing) {
	var shipped uint64
	for _, r := range l.Ranges {
		if r.Last > r.First {
			shipped = max(shipped, r.Last)
		}
	}
	for _, op := range c.own {
		protected := c.protectedFrom > 0 && op.Index >= c.protectedFrom
		if op.Outcome != history.Applied || !protected || op.Start < l.Window || op.Index > shipped {
			continue
		}
		if c.retained++; !l.Has(op.Index) {
			c.add(Unrestorable, op.Key, []uint64{op.ID},
				"index %d was written at %v, in the window from %v, but the store has only %v",
				op.Index, runTime(op.Start), runTime(l.Window), l.Ranges)
			return
		}
	}
}

func (c *backupChecker) checkPoint(p *history.Point) {
	name := fmt.Sprintf("the restore of cluster %d to %+v", len(c.inherited)+1, p.Target)
	if p.Error != "" {
		if p.Promised {
			c.add(Unrestorable, "", nil, "%s failed, although the store lists that point: %s", name, p.Error)
		}
		return
	}
	c.points++
	name += fmt.Sprintf(", at index %d,", p.Index)
	if problem := c.missesTarget(p); problem != "" {
		c.add(WrongPoint, "", nil, "%s %s", name, problem)
	}
	c.checkContents(name, &p.Contents, p.Index)
	for _, a := range c.lineage(p.Index) {
		for _, op := range a.posts {
			c.checkResponse(name, op, &p.Contents)
		}
	}
}

// missesTarget explains why a point is not the last entry that its target allows, or returns "".
func (c *backupChecker) missesTarget(p *history.Point) string {
	t := p.Target
	if t.Index > 0 && p.Index != t.Index {
		return "is another entry"
	}
	// An entry that has the target revision may continue beyond it, and is then left out.
	straddles := uint64(math.MaxUint64)
	for _, op := range c.own {
		if op.Outcome == history.Applied && op.Revision >= t.Revision {
			straddles = min(straddles, op.Index)
		}
	}
	for _, op := range c.own {
		// Entries and targets have a resolution of 1 ms.
		tooLate := (t.Revision > 0 && op.Revision > t.Revision) || (t.At > 0 && op.Start > t.At+int64(time.Millisecond))
		required := (t.Revision > 0 && op.Index < straddles) || (t.At > 0 && op.End <= t.At)
		switch included := op.Index <= p.Index; {
		case op.Outcome != history.Applied:
		case included && tooLate:
			return fmt.Sprintf("includes the later write %s at index %d", op.Key, op.Index)
		case !included && required:
			return fmt.Sprintf("omits the earlier write %s at index %d", op.Key, op.Index)
		}
	}
	return ""
}

// lineage returns the histories that make up the current cluster's state at an index.
func (c *backupChecker) lineage(index uint64) []ancestor {
	return append(slices.Clip(c.inherited), ancestor{c.own, c.original, index})
}

// checkContents checks that got is exactly the history up to an index of the current cluster.
func (c *backupChecker) checkContents(name string, got *history.Contents, index uint64) {
	if got.Counter != int64(len(got.Revisions)) {
		c.add(DuplicateEffect, "", nil, "%s has %d writes, but its counter is %d", name, len(got.Revisions), got.Counter)
	}
	for _, a := range c.lineage(index) {
		var newest uint64
		for _, op := range a.posts {
			newest = max(newest, got.Revisions[op.Key])
		}
		for _, op := range a.posts {
			if kind, problem := a.judge(op, got.Revisions[op.Key], newest); kind != "" {
				c.add(kind, op.Key, []uint64{op.ID}, "%s %s", name, problem)
			}
		}
	}
}

// judge compares a write with the revision that it has in a state, which is 0 if it is absent.
// Newest is the highest revision of any of the ancestor's writes in that state.
func (a ancestor) judge(op *history.Operation, revision, newest uint64) (kind, problem string) {
	acknowledged, committed := op.Outcome == history.Applied, a.original.Revisions[op.Key]
	switch {
	case revision == 0 && acknowledged && op.Index <= a.until:
		return LostWrite, fmt.Sprintf("lacks the write at index %d", op.Index)
	case revision == 0 && committed > 0 && committed < newest:
		return LostWrite, fmt.Sprintf("has revision %d, but lacks the write at revision %d", newest, committed)
	case revision == 0:
		return "", ""
	case op.Outcome == history.Failed:
		return FailedButExecuted, "has a write that failed with " + op.Code
	case revision != committed:
		return ForeignWrite, fmt.Sprintf("has the write at revision %d, and the original at %d", revision, committed)
	case acknowledged && op.Index > a.until:
		return WrongPoint, fmt.Sprintf("has the write at index %d, after index %d", op.Index, a.until)
	case acknowledged && revision != op.Revision:
		return WrongResponse, fmt.Sprintf("has the write at revision %d, but its response had %d", revision, op.Revision)
	}
	return "", ""
}

// checkResponse requires the original response for a retry of exactly the writes that got has.
func (c *backupChecker) checkResponse(name string, op *history.Operation, got *history.Contents) {
	if op.Argument == history.AsUnregistered {
		return
	}
	var want history.StoredResponse
	stored := got.Responses[op.Key]
	if revision := got.Revisions[op.Key]; revision > 0 {
		c.responses++
		want = history.StoredResponse{Number: stored.Number, Revision: revision}
		if op.Outcome == history.Applied {
			want.Number = op.Number
		}
		if op.Argument == history.AsMessage {
			want.Result = op.Key
		}
	}
	if stored != want {
		c.add(WrongResponse, op.Key, []uint64{op.ID}, "%s responds to a retry (%s) with %+v, expected %+v",
			name, op.Argument, stored, want)
	}
}
