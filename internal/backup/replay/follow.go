package replay

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/sys/progress"
)

// Follow returns the catalog of the one history that contains the named objects, or c if there are
// no names. Segments do not identify their writer, so Follow replays the log, and keeps those that
// lead to the digests which they record. If that leaves a choice, the result has a Fork again.
func (c *Catalog) Follow(ctx context.Context, names []string, newArchive NewArchive) (*Catalog, error) {
	if len(names) == 0 {
		return c, nil
	}
	own := *c
	own.segments, own.disputed = c.all, nil
	f := &follower{catalog: &own}
	if err := f.choose(names); err != nil {
		return nil, err
	}
	base, err := f.loadBase(ctx, newArchive)
	if err != nil {
		return nil, err
	}
	if err := inbox.CatchArchiveError(func() error { return f.walk(ctx) }); err != nil {
		return nil, err
	}
	// A segment without a digest counts only if a later digest has confirmed it.
	own.segments = slices.DeleteFunc(f.kept, func(s history.Segment) bool { return s.First > f.confirmed })
	own.Bases, own.Stored = []Base{base}, f.confirmed
	if err := own.findRanges(ctx); err != nil || own.Fork != nil {
		return &own, err
	}
	for _, w := range f.chosen {
		if w.Last > base.Index && !slices.Contains(own.segments, w.Segment) {
			return nil, fmt.Errorf("no recorded digest shows that %s continues the base at index %d; "+
				"pass the name of a base as --history, from 'kvnode backup list -o json'", c.nameOf(w), base.Index)
		}
	}
	if newest := c.Bases[len(c.Bases)-1]; newest.Index > own.Stored {
		c.reader.warn(fmt.Errorf("this history ends at entry %d; the base %s belongs to another or follows a hole, "+
			"and you can pass it as --history instead", own.Stored, path.Base(newest.Name)))
	} else if c.Stored > own.Stored {
		c.reader.warn(fmt.Errorf("this history ends at entry %d; the stored entries up to %d belong to another, "+
			"follow a hole or have no digest that confirms them", own.Stored, c.Stored))
	}
	return &own, nil
}

// follower selects the segments of one history.
type follower struct {
	machine
	catalog *Catalog
	chosen  []*witness

	kept      []history.Segment
	recent    []raft.Log // the applied entries that a later segment may repeat
	confirmed uint64     // the last index at which the state had a recorded digest
}

func (f *follower) choose(names []string) error {
	for i, name := range names {
		for w := range f.catalog.witnesses {
			if f.catalog.nameOf(w) == path.Base(name) {
				f.chosen = append(f.chosen, w)
			}
		}
		if len(f.chosen) == i {
			return fmt.Errorf("--history: cluster %x has no base or segment named %s", f.catalog.Cluster, name)
		}
	}
	return nil
}

// loadBase loads the newest usable base that was chosen, or that precedes the fork and the choice.
func (f *follower) loadBase(ctx context.Context, newArchive NewArchive) (_ Base, err error) {
	c := f.catalog
	failure := errors.New("no base precedes the fork; pass the name of a base as --history, from 'kvnode backup list -o json'")
	for _, b := range slices.Backward(c.Bases) {
		chosen := slices.ContainsFunc(f.chosen, func(w *witness) bool { return w.base != nil && w.base.Name == b.Name })
		late := slices.ContainsFunc(f.chosen, func(w *witness) bool { return w.Last <= b.Index })
		if !chosen && (late || (c.Fork != nil && b.Index >= c.Fork.Index)) {
			continue
		}
		if f.archive, err = newArchive(); err != nil {
			return b, err
		}
		if failure = f.load(ctx, c, b); chosen || !unusable(failure) {
			f.chosen, f.confirmed = append(f.chosen, witnessOf(b)), b.Index
			return b, failure
		}
	}
	return Base{}, failure
}

// walk considers the segments in groups with the same first entry, until a hole or the end.
func (f *follower) walk(ctx context.Context) error {
	c := f.catalog
	read := progress.NewCounter(func(n uint64) { c.reader.report("separating the histories: %d segments", n) })
	var group []*witness
	for s := range c.fetch(ctx, f.state.Index(), c.Stored) {
		if len(group) > 0 && group[0].First != s.segment.First {
			if err := f.advance(ctx, group); err != nil {
				return err
			}
			group = nil
		}
		if s.segment.First > f.state.Index()+1 {
			return nil
		}
		w := &witness{Segment: s.segment, loaded: true}
		if read.Add(1); s.err == nil {
			w.content, s.err = c.history.DecodeSegment(s.segment, s.object)
		}
		switch {
		case s.err == nil:
			group = append(group, w)
		case unusable(s.err):
			c.reader.warn(s.err)
		default:
			return s.err
		}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return f.advance(ctx, group)
}

// advance keeps every segment of a group that can continue the history, and applies the longest.
func (f *follower) advance(ctx context.Context, group []*witness) error {
	state, recent := f.state, f.recent
	for _, w := range group {
		if excluded, err := f.excluded(ctx, w); err != nil {
			return err
		} else if excluded {
			continue
		}
		if index := firstDifference(f.recent, w.content.Entries); index != 0 || w.Last <= f.state.Index() {
			if index != w.First { // it repeats the history, or branches off at a fork that is still undecided
				f.kept = append(f.kept, w.Segment)
			}
			continue
		}
		after, err := f.stateAfter(w)
		if err != nil {
			return err
		}
		if end := w.content.End; end != nil && end.Digest != after.Digest() {
			continue
		} else if end != nil {
			f.confirmed = max(f.confirmed, w.Last)
		}
		if f.kept = append(f.kept, w.Segment); w.Last > state.Index() {
			state, recent = after, w.content.Entries
		}
	}
	f.state, f.recent = state, recent
	return f.archiveIfDue(ctx)
}

// excluded reports whether a segment contradicts a chosen object.
func (f *follower) excluded(ctx context.Context, w *witness) (bool, error) {
	for _, chosen := range f.chosen {
		if index, err := f.catalog.contradiction(ctx, chosen, w); index != 0 || err != nil {
			return true, err
		}
	}
	return false, nil
}

// stateAfter applies a segment's new entries to a copy of the state.
func (f *follower) stateAfter(w *witness) (*fsm.State, error) {
	s, entries := f.state.Copy(), w.content.Entries[f.state.Index()+1-w.First:]
	f.prepare(entries)
	for _, e := range entries {
		if e.Type != raft.LogCommand {
			continue
		}
		if level := fsm.NewLevelOf(e.Data); level > fsm.FeatureLevel {
			return nil, unknownLevel(fmt.Sprint("entry ", e.Index), level)
		}
		_, _ = s.Apply(e.Index, e.Term, e.Data) // every node skips an entry that it cannot decode
	}
	return s, nil
}
