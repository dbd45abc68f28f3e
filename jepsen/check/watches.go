package check

import (
	"cmp"
	"slices"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Violation kinds for watches.
const (
	EventLost        = "event lost"
	EventRepeated    = "event repeated"
	SpuriousEvent    = "spurious event"
	EventsReordered  = "events reordered"
	TransactionSplit = "transaction split"
	WrongListing     = "wrong listing"
	WatchersDisagree = "watchers disagree"
	// WrongReset means that a watcher received a listing without a reset, a reset without a
	// listing, or a reset that it had opted out of.
	WrongReset = "wrong reset"
	// WatchRevisionDecreased means that a watcher received a revision that is too low: either lower
	// than a revision that it had already reached, or lower than the revision of a write that was
	// acknowledged before the watch started.
	WatchRevisionDecreased = "watch revision decreased"
	// WatchStuck means that a watcher did not catch up once the cluster was healthy.
	WatchStuck = "watcher stuck"
	// WatchFailed means that a watch returned an error instead of resuming.
	WatchFailed = "watch failed"
)

// watchEndings lists the error codes with which a watch may end. The empty string means no error. A
// client gets the other code if it can reach only nodes of another cluster.
var watchEndings = []string{"", "WRONG_CLUSTER"}

// Watches checks every batch of every watcher against the history of writes.
func Watches(ops []history.Operation, expect Expect) history.CheckerReport {
	c := &watchCheck{findings: &findings{checker: "watches"}, delivered: map[history.KeyEventType]int{}}
	ledger := ledgerOf(ops, history.ChangeLedger)
	if ledger == nil {
		c.undecided("the ledger was not read")
		return c.verdict("nothing checked")
	}
	var watches []*history.Operation
	for i := range ops {
		if ops[i].Kind == history.Watch {
			watches = append(watches, &ops[i])
		}
	}
	c.writes = c.committed(ops, history.Change, ledger)
	c.log = newChangelog(c.writes)
	c.log.addRemovals(c.findings, watches)
	for _, op := range watches {
		c.watch(op)
	}
	c.checkListings()

	for _, t := range []history.KeyEventType{history.KeyPut, history.KeyDeleted, history.KeyExpired} {
		c.needAtLeast(string(t)+" events", c.delivered[t], 1)
	}
	c.needAtLeast("listings", len(c.listings), 1)
	c.needAtLeast("watchers that caught up", c.caughtUp, 2)
	c.needAtLeast("resets", c.resets, expect.WatchResets)
	return c.verdict("%d writes; %d watches received %d puts, %d deletes, %d expiries, %d listings and %d resets; %d caught up",
		len(c.writes), len(watches), c.delivered[history.KeyPut], c.delivered[history.KeyDeleted],
		c.delivered[history.KeyExpired], len(c.listings), c.resets, c.caughtUp)
}

type watchCheck struct {
	*findings
	writes   []history.Operation
	log      *changelog
	listings []listing
	ranges   []revisionRange

	delivered        map[history.KeyEventType]int
	resets, caughtUp int
}

// revisionRange is a range of revisions, (after, upTo], for which a watcher claims to have received
// all events.
type revisionRange struct {
	op          *history.Operation
	after, upTo uint64
}

// watcher tracks the position of one watch while its batches are checked.
type watcher struct {
	*watchCheck
	op *history.Operation
	// covered is the range of revisions that ends at the watcher's current revision. It is valid
	// once the started field is set.
	covered revisionRange
	started bool
	// partial is a listing that continues in the next batch.
	partial *listing
}

func (c *watchCheck) watch(op *history.Operation) {
	after := op.Watch.After
	w := &watcher{watchCheck: c, op: op, covered: revisionRange{op, after, after}, started: after > 0}
	for _, b := range op.Watch.Batches {
		if b.Listing {
			w.listingBatch(b)
		} else {
			w.changeBatch(b)
		}
	}
	c.ranges = append(c.ranges, w.covered)
	c.resets += boolToInt(op.Watch.Gone)
	if !slices.Contains(watchEndings, op.Code) || (op.Watch.Gone && !op.Watch.NoReset) {
		w.report(WatchFailed, "", "the watch failed: %s", cmp.Or(op.Code, "the history is gone"))
	}
	if target := op.Watch.Target; w.covered.upTo < target {
		w.report(WatchStuck, "", "the watch stalled at revision %d and did not reach %d", w.covered.upTo, target)
	} else if target > 0 {
		c.caughtUp++
	}
}

func (w *watcher) report(kind, key, format string, args ...any) {
	w.add(kind, key, []uint64{w.op.ID}, "%s: "+format, append([]any{w.op.Process}, args...)...)
}

func (w *watcher) listingBatch(b history.Batch) {
	if b.Reset {
		if w.started && w.op.Watch.NoReset {
			w.report(WrongReset, "", "the watch was reset at %v, but had requested an error instead", runTime(b.At))
		}
		w.resets += boolToInt(w.started)
		w.partial = &listing{op: w.op}
	} else if w.partial == nil {
		w.report(WrongReset, "", "a listing began at %v without a reset", runTime(b.At))
		w.partial = &listing{op: w.op}
	}
	w.partial.keys = append(w.partial.keys, b.Events...)
	if !b.More {
		w.partial.revision = b.Revision
		w.listings, w.partial = append(w.listings, *w.partial), nil
		w.startAt(b.Revision)
	}
}

// startAt begins a new revision range at a revision that the cluster chose.
func (w *watcher) startAt(revision uint64) {
	minRevision := w.covered.upTo
	for i := range w.writes {
		if write := &w.writes[i]; write.Outcome == history.Applied && write.End < w.op.Start {
			minRevision = max(minRevision, write.Revision)
		}
	}
	if revision < minRevision {
		w.report(WatchRevisionDecreased, "", "the watch started at revision %d after revision %d was known", revision, minRevision)
	}
	w.ranges = append(w.ranges, w.covered)
	w.covered, w.started = revisionRange{w.op, revision, revision}, true
}

func (w *watcher) changeBatch(b history.Batch) {
	if b.Reset || w.partial != nil || (!w.started && w.op.Watch.Listing) {
		w.report(WrongReset, "", "changes arrived at %v instead of a listing", runTime(b.At))
		w.partial = nil
	}
	if b.More {
		w.report(TransactionSplit, "", "the changes up to revision %d continue in another batch", b.Revision)
	}
	if !w.started {
		w.startAt(b.Revision) // The first batch reports only the starting revision.
	}
	if b.Revision < w.covered.upTo {
		w.report(WatchRevisionDecreased, "", "revision %d follows revision %d", b.Revision, w.covered.upTo)
	}
	unwatched := func(e history.KeyEvent) bool { return !w.op.Watch.Contains(e.Key) }
	want := slices.DeleteFunc(slices.Clone(w.log.between(w.covered.upTo, b.Revision)), unwatched)
	if !slices.Equal(w.normalized(want), w.normalized(b.Events)) {
		w.explain(b, want)
	}
	for _, e := range b.Events {
		w.delivered[e.Type]++
	}
	w.covered.upTo = max(w.covered.upTo, b.Revision)
}

// normalized returns a copy of the events in which removals of transient keys within the same
// revision are sorted by key. The writes do not determine the order of those removals.
func (w *watcher) normalized(events []history.KeyEvent) []history.KeyEvent {
	events = slices.Clone(events)
	removal := func(e history.KeyEvent) bool { return e.Type != history.KeyPut && w.log.transient[e.Key] != nil }
	for start, end := 0, 0; start < len(events); start = max(end, start+1) {
		for end = start; end < len(events) && removal(events[end]) && events[end].Revision == events[start].Revision; {
			end++
		}
		slices.SortFunc(events[start:end], func(a, b history.KeyEvent) int { return cmp.Compare(a.Key, b.Key) })
	}
	return events
}

// explain records violations that describe how a batch differs from the expected events.
func (w *watcher) explain(b history.Batch, want []history.KeyEvent) {
	before := w.total
	report := func(kind string, e history.KeyEvent) {
		w.report(kind, e.Key, "%+v, in the batch for revisions %d to %d at %v", e, w.covered.upTo+1, b.Revision, runTime(b.At))
	}
	for _, e := range want {
		switch {
		case slices.Contains(b.Events, e):
		case slices.ContainsFunc(b.Events, func(o history.KeyEvent) bool { return o.Revision == e.Revision }):
			report(TransactionSplit, e)
		default:
			report(EventLost, e)
		}
	}
	for i, e := range b.Events {
		switch {
		case !w.log.contains(e) || !w.op.Watch.Contains(e.Key):
			report(SpuriousEvent, e)
		case e.Revision <= w.covered.upTo || slices.Contains(b.Events[:i], e):
			report(EventRepeated, e)
		case e.Revision > b.Revision:
			report(EventsReordered, e)
		}
	}
	if w.total == before {
		w.report(EventsReordered, "", "received %+v instead of %+v", b.Events, want)
	}
}
