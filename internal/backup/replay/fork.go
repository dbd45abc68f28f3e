package replay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
)

// Fork reports two objects that cannot belong to one history. Copies of a cluster's data
// directories share its ID, and often its terms, so only what they stored tells them apart.
type Fork struct {
	// Index is the first entry that the objects are not known to share.
	Index uint64
	// Objects holds the two names, without their directories. It holds one if the other cluster
	// only left a note that disputes that object.
	Objects []string
}

func (f *Fork) Error() string {
	if len(f.Objects) == 1 {
		return fmt.Sprintf("this cluster has two histories, and the backup may hold a copy's: a node reported that its "+
			"cluster did not write %[1]s. If that node was the copy, the stored history is the original's; restore all of "+
			"it with --history %[1]s. Otherwise, restore a point before the fork, and check its data, "+
			"because the fork may precede that object", f.Objects[0])
	}
	return fmt.Sprintf("the backup holds two histories of this cluster, probably because a copy of its data directories "+
		"was started: %s and %s disagree about entry %d or a later one. To choose a history, pass its object's name as "+
		"--history; 'kvnode backup verify --history NAME' shows where each ends", f.Objects[0], f.Objects[1], f.Index)
}

// witness is an object as evidence of which history wrote it. A base testifies to its last entry.
type witness struct {
	history.Segment
	base *Base // nil for a segment

	loaded  bool
	content history.Content // empty for a base, and for a segment that is corrupt or needs another key
}

func witnessOf(b Base) *witness {
	m := b.Manifest
	return &witness{base: &b, loaded: true, Segment: history.Segment{First: b.Index, Last: b.Index, Term: m.Term,
		Time: m.Time, Revision: m.Revision, HasRevision: true}}
}

// witnesses yields all objects, ascending by First.
func (c *Catalog) witnesses(yield func(*witness) bool) {
	for bases, segments := c.Bases, c.segments; len(bases)+len(segments) > 0; {
		var w *witness
		if len(segments) == 0 || (len(bases) > 0 && bases[0].Index < segments[0].First) {
			w, bases = witnessOf(bases[0]), bases[1:]
		} else {
			w, segments = &witness{Segment: segments[0]}, segments[1:]
		}
		if !yield(w) {
			return
		}
	}
}

func (c *Catalog) nameOf(w *witness) string {
	if w.base != nil {
		return path.Base(w.base.Name)
	}
	return path.Base(c.history.SegmentName(w.Segment))
}

// load reads a segment if it can. One that cannot be read must not prevent the restore of points
// that do not need it.
func (c *Catalog) load(ctx context.Context, w *witness) error {
	if w.loaded || (w.Encrypted && len(c.reader.keys) == 0) {
		return nil
	}
	object, err := c.history.FetchSegment(ctx, w.Segment, c.reader.keys)
	if err == nil {
		w.content, err = c.history.DecodeSegment(w.Segment, object)
	}
	switch w.loaded = true; {
	case err == nil || unusable(err):
	case ctx.Err() != nil || errors.Is(err, objectstore.ErrUnreachable):
		return err
	default:
		c.reader.warn(fmt.Errorf("%w; only its name is checked for a second history", err))
	}
	return nil
}

// findFork returns the earliest contradiction between two objects, or nil. It covers the whole
// store, because the newest base may be a copy's, but downloads only segments that overlap another
// object.
func (c *Catalog) findFork(ctx context.Context) (fork *Fork, err error) {
	var open []*witness // the objects that reach the start of the previous one
	for w := range c.witnesses {
		if fork != nil && w.First >= fork.Index {
			break
		}
		for _, earlier := range open {
			index, err := c.contradiction(ctx, earlier, w)
			if err != nil {
				return nil, err
			}
			if index != 0 && (fork == nil || index < fork.Index) {
				fork = &Fork{index, []string{c.nameOf(earlier), c.nameOf(w)}}
			}
		}
		open = append(slices.DeleteFunc(open, func(o *witness) bool { return o.Last < w.First }), w)
	}
	return fork, nil
}

// contradiction returns the index from which two objects may differ, or 0 if they are compatible.
func (c *Catalog) contradiction(ctx context.Context, a, b *witness) (uint64, error) {
	if a.Last > b.Last || (a.Last == b.Last && b.base != nil) {
		a, b = b, a
	}
	if a.Last >= b.First {
		if err := cmp.Or(c.load(ctx, a), c.load(ctx, b)); err != nil {
			return 0, err
		}
	}
	switch {
	case a.Last >= b.First && a.content.Entries != nil && b.content.Entries != nil:
		return firstDifference(a.content.Entries, b.content.Entries), nil
	case c.endFits(a, b):
		return 0, nil
	}
	return max(a.First, b.First), nil
}

// firstDifference returns the first index at which two runs of entries differ, or 0.
func firstDifference(a, b []raft.Log) uint64 {
	if len(a) == 0 || len(b) == 0 {
		return 0
	}
	for i := max(a[0].Index, b[0].Index); i <= min(a[len(a)-1].Index, b[len(b)-1].Index); i++ {
		if fingerprintOf(&a[i-a[0].Index], nil) != fingerprintOf(&b[i-b[0].Index], nil) {
			return i
		}
	}
	return 0
}

// endFits reports whether the last entry of a can belong to the history of b, which ends no sooner.
// A digest or revision alone proves nothing, because one node's memory may have been corrupt.
func (c *Catalog) endFits(a, b *witness) bool {
	ascending := a.Term <= b.Term && !(a.HasRevision && b.HasRevision && a.Revision > b.Revision && a.Time.After(b.Time))
	switch {
	case a.Last < b.First:
		return ascending
	case a.Last == b.Last:
		return a.Term == b.Term && (a.Time.Equal(b.Time) || (a.base != nil && mayHoldState(b, a.base.Manifest)))
	case b.content.Entries == nil:
		return ascending && !a.Time.Before(b.Earliest)
	}
	e := &b.content.Entries[a.Last-b.First]
	return e.Term == a.Term && (history.EntryTime(e).Equal(a.Time) || (a.base != nil && c.clockWentBack(a.base, b, e)))
}

// clockWentBack reports whether a base may carry the highest time before e, an entry of w. That
// requires a sign that a clock went backwards. See mayHoldState.
func (c *Catalog) clockWentBack(b *Base, w *witness, e *raft.Log) bool {
	mark, now := b.Manifest.Time, history.EntryTime(e)
	if mark.After(now) && b.PrecedesItsState(b.Manifest) {
		return true
	}
	ahead := func(t time.Time) bool { return t.After(now) && !t.After(mark) }
	return slices.ContainsFunc(w.content.Entries[:e.Index-w.First], func(earlier raft.Log) bool {
		return earlier.Type == raft.LogCommand && ahead(history.EntryTime(&earlier))
	}) || slices.ContainsFunc(c.segments, func(s history.Segment) bool { return s.Last < w.First && ahead(s.Time) })
}

// mayHoldState reports whether w may end in a base's state although their times differ. A node that
// has just loaded a snapshot dates a base with the highest time of any entry.
func mayHoldState(w *witness, m history.Manifest) bool {
	switch {
	case w.base != nil:
		return w.base.Manifest.Digest == m.Digest
	case w.content.End != nil:
		return w.content.End.Digest == m.Digest
	}
	return m.Time.After(w.Time) && (!w.HasRevision || w.Revision == m.Revision)
}

// readDisputes lists the notes in which nodes disown objects. They are the only trace of a cluster
// that noticed its copy before it had uploaded anything.
func (c *Catalog) readDisputes(ctx context.Context) error {
	for o, err := range c.reader.store.List(ctx, c.history.Prefix()+"notes/disputed/", "") {
		if err != nil {
			return err
		}
		c.disputed = append(c.disputed, path.Base(o.Name))
	}
	return nil
}

// warnOfAside mentions the objects that backup-resume has moved, because it may have run on the copy.
func (c *Catalog) warnOfAside(ctx context.Context) error {
	directory := c.history.Prefix() + "aside/"
	for _, err := range c.reader.store.List(ctx, directory, "") {
		if err == nil {
			c.reader.warn(fmt.Errorf("'kvnode admin backup-resume' moved another history of this cluster to %s, "+
				"which is ignored; delete that directory if the history is a copy's", directory))
		}
		return err
	}
	return nil
}

// applyDisputes makes the first disputed object that still exists a fork, unless it reaches one.
func (c *Catalog) applyDisputes() {
	if len(c.disputed) == 0 {
		return
	}
	for w := range c.witnesses {
		if name := c.nameOf(w); slices.Contains(c.disputed, name) && (c.Fork == nil || w.Last < c.Fork.Index) {
			c.Fork = &Fork{w.First, []string{name}}
			return
		}
	}
}

// findRanges sets Fork and Ranges. It sets aside the segments that reach a fork.
func (c *Catalog) findRanges(ctx context.Context) (err error) {
	if c.Fork, err = c.findFork(ctx); err != nil {
		return err
	}
	c.applyDisputes()
	bases := c.Bases
	if c.all = c.segments; c.Fork != nil {
		c.segments = slices.DeleteFunc(slices.Clone(c.all), func(s history.Segment) bool { return s.Last >= c.Fork.Index })
		bases = slices.DeleteFunc(slices.Clone(bases), func(b Base) bool { return b.Index >= c.Fork.Index })
	}
	c.Ranges = rangesOf(bases, c.segments)
	return nil
}
