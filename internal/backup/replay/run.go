package replay

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/sys/progress"
)

// run is one replay of a plan from one base.
type run struct {
	*Plan
	machine
	digests  digestCheck
	applied  Point      // the position of the machine's state
	ahead    []Base     // the bases that the replay has not passed yet
	queued   []raft.Log // the entries that were read but not applied
	progress *progress.Counter
	// reportCorrupt receives the objects that are unusable or wrong, but that the replay does not
	// need.
	reportCorrupt func(error)

	// result is the state at the target. The machine continues beyond it only to settle a doubt
	// about a digest, and then no longer changes the archive.
	result  *fsm.State
	reached Point
}

// replay applies the log to the loaded base until the target is reached.
func (r *run) replay(ctx context.Context, from Base) error {
	r.digests.verified, r.digests.reported, r.applied = from.Point(), from.Point(), from.Point()
	r.digests.add(r.applied, r.state.Digest())
	r.passBases()
	if r.index == from.Index {
		r.keep(r.state)
		return nil
	}
	err := inbox.CatchArchiveError(func() error { return r.applyLog(ctx) })
	if broken, ok := errors.AsType[*logError](err); ok && ctx.Err() == nil {
		err = r.explain(broken)
	}
	switch {
	case err != nil:
		return err
	case r.revision != noRevision && r.reached.Index == r.index && r.reached.Revision < r.revision:
		return fmt.Errorf("%w\nThe replay ended at %v", r.catalog.outside(fmt.Sprint("revision ", r.revision)), r.reached)
	}
	return r.digests.verdict(r.reached.Index)
}

// explain returns nil if the log is broken only beyond the target.
func (r *run) explain(broken *logError) error {
	switch {
	case r.result != nil && broken.index > r.reached.Index:
		return nil
	case broken.storeFailed: // the remedy is to try again, not to give up entries
		return broken.err
	case broken.index > r.applied.Index:
		return unreachable(broken, r.applied)
	}
	last := Point{Index: broken.index - 1}
	if own, known := r.digests.at(last.Index); known {
		last = own.Point
	}
	return unreachable(broken, last)
}

func (r *run) applyLog(ctx context.Context) error {
	first := r.applied.Index
	r.progress = progress.NewCounter(func(n uint64) {
		r.catalog.reader.report("replaying the log: %d of %d entries, at %v", n, r.index-first, r.applied)
	})
	for p, err := range r.catalog.readLog(ctx, first, r.span.To.Index, r.reportCorrupt) {
		if err != nil {
			return err
		}
		// The segments that overlap the target must still be compared.
		if r.finished() && p.segment.First > r.reached.Index {
			return nil
		}
		if err := r.applyPart(ctx, p); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) applyPart(ctx context.Context, p part) error {
	r.prepare(p.entries)
	r.queued = append(r.queued, p.entries...)
	if err := r.applyQueued(ctx, p.segment); err != nil || p.end == nil {
		return err
	}
	if r.result == nil || p.segment.Last <= r.reached.Index || r.digests.doubt != nil {
		r.digests.recorded(func() string { return r.catalog.history.SegmentName(p.segment) }, p.segment.Last, p.end.Digest)
	}
	return r.applyQueued(ctx, p.segment) // a mismatch may need the entries beyond the target
}

func (r *run) applyQueued(ctx context.Context, s history.Segment) error {
	for ; len(r.queued) > 0; r.queued = r.queued[1:] {
		if r.finished() {
			return nil
		}
		if err := r.step(ctx, &r.queued[0], s); err != nil {
			return err
		}
		r.progress.Add(1)
	}
	r.queued = nil
	return nil
}

// finished reports whether there is no reason or no memory to apply more entries.
func (r *run) finished() bool {
	return r.result != nil && (!r.digests.unsettled(r.reached.Index) || r.holdsBatches(2))
}

func (r *run) keep(s *fsm.State) { r.result, r.reached = s.Copy(), r.applied }

func (r *run) step(ctx context.Context, e *raft.Log, s history.Segment) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if e.Type == raft.LogCommand {
		if err := r.apply(e, s); err != nil {
			return err
		}
	}
	if r.result == nil && e.Index == r.index {
		r.keep(r.state)
	}
	if r.result != nil {
		return nil
	}
	return r.archiveIfDue(ctx)
}

func (r *run) apply(e *raft.Log, s history.Segment) error {
	if level := fsm.NewLevelOf(e.Data); level > fsm.FeatureLevel {
		return &logError{index: e.Index, err: unknownLevel(fmt.Sprint("entry ", e.Index), level)}
	}
	// Only applying an entry shows whether it exceeds a revision. A copy slows down the next
	// writes, so none is made in a segment that is known to stay within the limit.
	var before *fsm.State
	if r.result == nil && r.revision != noRevision && (!s.HasRevision || s.Revision > r.revision) {
		before = r.state.Copy()
	}
	results, _ := r.state.Apply(e.Index, e.Term, e.Data) // every node skips an entry that it cannot decode
	if before != nil && r.state.Revision() > r.revision {
		r.keep(before)
	}
	r.applied = Point{e.Index, history.EntryTime(e), r.state.Revision(), true}
	r.digests.add(r.applied, r.state.Digest())
	if r.finished() {
		return nil
	}
	for i := range results {
		if c := results[i].DigestReport; c != nil {
			if err := r.digests.digestReport(c); err != nil {
				return err
			}
		}
	}
	r.passBases()
	return nil
}

// passBases compares the state with the bases that were taken at its index.
func (r *run) passBases() {
	for ; len(r.ahead) > 0 && r.ahead[0].Index <= r.applied.Index; r.ahead = r.ahead[1:] {
		if b := r.ahead[0]; r.digests.recorded(func() string { return b.Name }, b.Index, b.Manifest.Digest) {
			r.reportCorrupt(fmt.Errorf("%s differs from the state that the log leads to", b.Name))
		}
	}
}
