package replay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/sys/progress"
)

// TimeLayout is RFC 3339 with the precision of an entry's time.
const TimeLayout = "2006-01-02T15:04:05.000Z07:00"

// Point is the position after a command in the log.
type Point struct {
	Index uint64
	Time  time.Time
	// Revision is valid if HasRevision is set. Only a replay finds the revision within a backlog.
	Revision    uint64
	HasRevision bool
}

func (p Point) String() string {
	if p.Time.IsZero() {
		return fmt.Sprint("index ", p.Index)
	}
	if !p.HasRevision {
		return fmt.Sprintf("index %d (%s)", p.Index, p.Time.Format(TimeLayout))
	}
	return fmt.Sprintf("index %d (%s, revision %d)", p.Index, p.Time.Format(TimeLayout), p.Revision)
}

// Range is a run of restorable points: it starts at a base, and the log has no hole in it.
type Range struct{ From, To Point }

func (r Range) String() string { return fmt.Sprintf("%v to %v", r.From, r.To) }

// Base is a stored base with its manifest.
type Base struct {
	history.Base
	Manifest history.Manifest
}

// Point returns the position of the base.
func (b Base) Point() Point { return Point{b.Index, b.Manifest.Time, b.Manifest.Revision, true} }

func endOf(s history.Segment) Point { return Point{s.Last, s.Time, s.Revision, s.HasRevision} }

// Catalog is what the names and manifests of one cluster's objects show. Reading it needs no key.
type Catalog struct {
	Cluster fsm.ID
	// Name and Predecessor are empty if there is no base.
	Name, Predecessor string
	Bases             []Base
	Ranges            []Range
	// Stored is the highest index of any object. It exceeds the last range if a hole follows that
	// range.
	Stored uint64
	Bytes  int64
	// Encrypted and Plaintext count the bases, parts and segments.
	Encrypted, Plaintext int
	// Fork is set if the objects belong to more than one history. The ranges then end before it.
	Fork *Fork

	reader  *Reader
	history *history.History
	listed  time.Time // when the listing began
	end     time.Time // the time of the last stored entry
	// segments is sorted by First. The names are left out, because they would double its size. all
	// also includes the segments that reach the fork.
	segments, all []history.Segment
	// unreadable holds the errors of the bases whose manifests are unusable, or that lack a part.
	unreadable []error
	disputed   []string // see readDisputes
	// partOutcomes holds nil for the parts that were verified, and the errors of the corrupt ones.
	partOutcomes map[partUse]error
}

func (r *Reader) readCatalog(ctx context.Context, id fsm.ID) (*Catalog, error) {
	c := &Catalog{Cluster: id, reader: r, history: history.New(r.store, id, nil), listed: time.Now(),
		partOutcomes: map[partUse]error{}}
	if err := c.readBases(ctx); err != nil {
		return nil, err
	}
	listed := progress.NewCounter(func(n uint64) { r.report("listing cluster %x: %d segments", id, n) })
	for s, err := range c.history.Segments(ctx, 0) {
		if err != nil {
			return nil, err
		}
		if s.Size == 0 {
			r.warn(fmt.Errorf("%s is empty, so the points from there to the next base may not be restorable", s.Name))
		}
		s.Name = ""
		c.segments = append(c.segments, s)
		if c.count(s.Last, s.Size, s.Encrypted); s.Last == c.Stored {
			c.end = s.Time
		}
		listed.Add(1)
	}
	slices.SortStableFunc(c.segments, func(a, b history.Segment) int { return cmp.Compare(a.First, b.First) })
	if err := cmp.Or(c.readDisputes(ctx), c.warnOfAside(ctx)); err != nil {
		return nil, err
	}
	return c, c.findRanges(ctx)
}

func (c *Catalog) count(index uint64, size int64, encrypted bool) {
	c.Stored, c.Bytes = max(c.Stored, index), c.Bytes+size
	if encrypted {
		c.Encrypted++
	} else {
		c.Plaintext++
	}
}

func (c *Catalog) readBases(ctx context.Context) error {
	bases, err := c.history.Bases(ctx)
	if err != nil {
		return err
	}
	for i, b := range bases {
		c.count(b.Index, b.Size, b.Encrypted)
		switch m, err := c.history.Manifest(ctx, b); {
		case err == nil:
			c.Bases, c.Name, c.Predecessor = append(c.Bases, Base{b, m}), m.ClusterName, m.Predecessor
			c.end = m.Time
		case errors.Is(err, objectstore.ErrNotFound): // a node has just pruned it
		case unusable(err), errors.Is(err, objectstore.ErrDenied) && i < len(bases)-1: // perhaps in cold storage
			c.unreadable = append(c.unreadable, err)
			c.reader.warn(err)
		default:
			return err
		}
	}
	return c.listParts(ctx)
}

// unusable reports whether err concerns only one object, so that another may take its place.
func unusable(err error) bool {
	return errors.As(err, new(*history.CorruptError)) || lacksKey(err) ||
		errors.As(err, new(*history.FormatError)) || errors.Is(err, objectstore.ErrNotFound)
}

func lacksKey(err error) bool { return errors.As(err, new(*history.KeyError)) }

// rangesOf extends each base as far as the segments, which are sorted by First, follow without a
// hole.
func rangesOf(bases []Base, segments []history.Segment) (ranges []Range) {
	for _, b := range bases {
		if n := len(ranges); n > 0 && b.Index <= ranges[n-1].To.Index {
			if b.Index == ranges[n-1].To.Index {
				ranges[n-1].To.Revision, ranges[n-1].To.HasRevision = b.Manifest.Revision, true
			}
			continue
		}
		r := Range{b.Point(), b.Point()}
		for ; len(segments) > 0 && segments[0].First <= r.To.Index+1; segments = segments[1:] {
			if s := segments[0]; s.Last > r.To.Index || (s.Last == r.To.Index && !r.To.HasRevision) {
				r.To = endOf(s)
			}
		}
		ranges = append(ranges, r)
	}
	return ranges
}

// Segments returns the number of stored segments.
func (c *Catalog) Segments() int { return len(c.all) }

// Broken returns an error if the latest stored entry is not restorable.
func (c *Catalog) Broken() error {
	switch {
	case c.Fork != nil && len(c.Ranges) == 0:
		return c.Fork
	case c.Fork != nil:
		return unreachable(c.Fork, c.Ranges[len(c.Ranges)-1].To)
	case len(c.Ranges) == 0:
		return fmt.Errorf("cluster %x has no usable base, so none of its points is restorable; "+
			"if the cluster still runs, wait until it has completed one", c.Cluster)
	}
	if end := c.Ranges[len(c.Ranges)-1].To; end.Index < c.Stored {
		return unreachable(fmt.Errorf("the backup holds entries up to %d, but entry %d is missing and no usable base follows it",
			c.Stored, end.Index+1), end)
	}
	return nil
}

// unreachable adds the last reachable point, and the flags that restore it, to an error.
func unreachable(cause error, last Point) error { return &unreachableError{cause, last} }

type unreachableError struct {
	cause error
	last  Point
}

func (e *unreachableError) Unwrap() error { return e.cause }

func (e *unreachableError) Error() string {
	the := "The"
	if lacksKey(e.cause) {
		the = "Only if that key is lost, the"
	}
	return fmt.Sprintf("%v. %s last reachable point is %v; restore it with --to-index %d",
		e.cause, the, e.last, e.last.Index)
}

// String returns a line that names the cluster and its predecessor, and a line for each range.
func (c *Catalog) String() string {
	title := fmt.Sprintf("cluster %x (%s)", c.Cluster, cmp.Or(c.Name, "name unknown"))
	if c.Predecessor != "" {
		title += ", restored or recovered from " + c.Predecessor
	}
	lines := []string{title}
	for _, r := range c.Ranges {
		lines = append(lines, "  restorable: "+r.String())
	}
	return strings.Join(lines, "\n")
}
