package replay

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/backup/history"
)

// Target selects a point by at most one of its fields. The zero value selects the latest point.
type Target struct {
	Index, Revision *uint64
	Time            *time.Time
}

// noRevision is the revision limit of a plan that stops at an index.
const noRevision = math.MaxUint64

// Plan is a target that lies in a restorable range.
type Plan struct {
	catalog *Catalog
	span    Range
	// The replay stops at the last command that exceeds neither limit.
	index, revision uint64
}

// Plan resolves a target. Only a time may need an object to be read, and with it a key.
func (c *Catalog) Plan(ctx context.Context, t Target) (*Plan, error) {
	switch {
	case len(c.Ranges) == 0:
		return nil, c.Broken()
	case t.Index != nil:
		return c.planIndex(*t.Index, fmt.Sprint("index ", *t.Index))
	case t.Revision != nil:
		return c.planRevision(*t.Revision)
	case t.Time != nil:
		return c.planTime(ctx, t.Time.UTC().Truncate(time.Millisecond))
	}
	if err := c.Broken(); err != nil {
		return nil, err
	}
	return c.planIndex(c.Stored, "the latest point")
}

// Partial reports whether the plan is certain to leave out stored entries. For a revision that the
// last segment does not record, only the replay can tell.
func (p *Plan) Partial() bool {
	return p.index < p.catalog.Stored || (p.span.To.HasRevision && p.revision < p.span.To.Revision)
}

func (c *Catalog) outside(target string) error {
	if c.Fork != nil {
		return fmt.Errorf("%s is outside every restorable range: %w", target, c.Broken())
	}
	return fmt.Errorf("%s is outside every restorable range of %v", target, c)
}

func (c *Catalog) planIndex(index uint64, target string) (*Plan, error) {
	for _, r := range c.Ranges {
		if r.From.Index <= index && index <= r.To.Index {
			return &Plan{c, r, index, noRevision}, nil
		}
	}
	return nil, c.outside(target)
}

func (c *Catalog) planRevision(revision uint64) (*Plan, error) {
	for _, r := range slices.Backward(c.Ranges) {
		if r.From.Revision > revision {
			continue
		}
		if revision == noRevision || (r.To.HasRevision && r.To.Revision < revision) {
			break
		}
		return &Plan{c, r, r.To.Index, revision}, nil
	}
	return nil, c.outside(fmt.Sprint("revision ", revision))
}

func (c *Catalog) planTime(ctx context.Context, t time.Time) (*Plan, error) {
	last, err := c.lastEntryAt(ctx, t)
	if err != nil {
		return nil, err
	}
	target := t.Format(TimeLayout)
	p, err := c.planIndex(last.Index, target)
	if err != nil {
		return nil, err
	}
	// What happened between the end of a range and the target is unknown.
	if last.Index == p.span.To.Index && last.Time.Before(t) {
		return nil, c.outside(target)
	}
	c.warnOfLaterTimes(ctx, t, last.Index)
	return p, nil
}

// lastEntryAt returns the command with the highest index whose own time does not exceed t, or the
// zero point. Times are not monotonic, so it considers every segment.
func (c *Catalog) lastEntryAt(ctx context.Context, t time.Time) (last Point, err error) {
	for _, b := range c.Bases {
		if !b.Manifest.Time.After(t) {
			last = b.Point()
		}
	}
	var holder history.Segment
	for _, s := range c.segments {
		if s.Last > holder.Last && !s.Earliest.After(t) {
			holder = s
		}
	}
	switch {
	case holder.Last <= last.Index:
		return last, nil
	case !holder.Time.After(t):
		return endOf(holder), nil
	}
	err = c.eachCommand(ctx, holder, func(e *raft.Log) {
		if at := history.EntryTime(e); e.Index > last.Index && !at.After(t) {
			last = Point{Index: e.Index, Time: at}
		}
	})
	return last, err
}

// warnOfLaterTimes warns if a clock went backwards, so that the point includes entries dated after
// t.
func (c *Catalog) warnOfLaterTimes(ctx context.Context, t time.Time, index uint64) {
	i := slices.IndexFunc(c.segments, func(s history.Segment) bool {
		return s.First < index && (s.Time.After(t) || s.Last >= index)
	})
	if i < 0 {
		return
	}
	warned := false
	// If the replay needs this segment, it reports the error.
	_ = c.eachCommand(ctx, c.segments[i], func(e *raft.Log) {
		if at := history.EntryTime(e); !warned && e.Index < index && at.After(t) {
			warned = true
			c.reader.warn(fmt.Errorf("a leader's clock went backwards, so this point includes entry %d, which is dated %s; "+
				"to leave it out, use --to-index %d", e.Index, at.Format(TimeLayout), e.Index-1))
		}
	})
}

// eachCommand visits the commands in the range of a segment, from whichever segments hold them.
func (c *Catalog) eachCommand(ctx context.Context, s history.Segment, visit func(*raft.Log)) error {
	for part, err := range c.readLog(ctx, s.First-1, s.Last, func(error) {}) {
		if err != nil {
			return c.explainUnresolved(err, s.First-1)
		}
		for i := range part.entries {
			if e := &part.entries[i]; e.Type == raft.LogCommand && e.Index <= s.Last {
				visit(e)
			}
		}
	}
	return nil
}

// explainUnresolved names the point before a segment that cannot be read, if that point is
// restorable. A missing key may be needed for that point too.
func (c *Catalog) explainUnresolved(err error, index uint64) error {
	i := slices.IndexFunc(c.segments, func(s history.Segment) bool { return s.Last == index })
	if _, outside := c.planIndex(index, ""); i < 0 || outside != nil || !unusable(err) || lacksKey(err) {
		return err
	}
	return unreachable(err, endOf(c.segments[i]))
}
