package history

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
)

const (
	// clockTolerance is how far the store's clock may differ from the node's before pruning stops.
	clockTolerance = 15 * time.Minute
	// abandonedAfter is the age at which an unfinished upload is removed. No base takes that long.
	abandonedAfter = 24 * time.Hour
	// deleteBatch is the number of objects that S3 deletes in one request.
	deleteBatch = 1000
)

// ErrClocksDiffer reports that Prune deleted nothing, because one of the two clocks is wrong.
var ErrClocksDiffer = errors.New("the store's clock differs from this node's")

// Pruned reports what Prune did.
type Pruned struct {
	Bases, Parts, Segments int   // how many were deleted
	Bytes                  int64 // their total size
	// Corrupt names the bases that failed their check, so that an older one was kept.
	Corrupt []string
}

// Prune deletes what no point in the window before now needs. It keeps the newest intact base that
// precedes the window, all later bases, their parts, every segment with a later index, and the last
// segment. Call it right after PutBase, because it reads the store's clock from the newest base.
//
// Concurrent calls are safe: each deletes only what sorts before a base that it has verified, so
// the last of those bases survives, with everything after it.
func (h *History) Prune(ctx context.Context, now time.Time, window time.Duration) (p Pruned, err error) {
	bases, err := h.AllBases(ctx)
	if err != nil || !slices.ContainsFunc(bases, Base.complete) {
		return p, err
	}
	if now, err = agreedTime(bases, now); err != nil {
		return p, err
	}
	start := now.Add(-window)
	var windowIndex uint64
	for i, b := range slices.Backward(bases) {
		if !b.complete() || b.Time.After(start) || b.Stored.After(start) {
			continue
		}
		err = h.pruneBefore(ctx, b, bases[:i], &p)
		if _, bad := errors.AsType[*CorruptError](err); bad {
			p.Corrupt = append(p.Corrupt, b.Name)
		} else if !errors.Is(err, objectstore.ErrNotFound) { // otherwise another node has just deleted it
			windowIndex = b.Index
			break
		}
		err = nil
	}
	if err == nil {
		err = h.pruneParts(ctx, now, windowIndex, &p)
	}
	return p, errors.Join(err, h.store.RemoveIncomplete(ctx, h.prefix, now.Add(-abandonedAfter)))
}

// agreedTime returns a time that both this node's clock and the store's have reached. It ignores
// bases that were stored while the store's clock was far ahead.
func agreedTime(bases []Base, now time.Time) (time.Time, error) {
	var stored, newest time.Time
	for _, b := range bases {
		if b.complete() {
			newest = b.Stored
		}
		if b.complete() && b.Stored.Sub(now).Abs() <= clockTolerance && b.Stored.After(stored) {
			stored = b.Stored
		}
	}
	switch {
	case stored.IsZero():
		return now, fmt.Errorf("%w: it dated the newest base %s at %s; correct the wrong clock", ErrClocksDiffer,
			newest.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	case stored.Before(now):
		return stored, nil
	}
	return now, nil
}

// pruneBefore verifies the base to keep, and deletes the older bases and the segments that it
// covers. Manifests go first and segments last, so that an interruption leaves no base that lacks
// its log.
func (h *History) pruneBefore(ctx context.Context, keep Base, older []Base, p *Pruned) error {
	if len(older) == 0 {
		// Verifying downloads the base, so skip it if there is nothing to delete.
		if covered, err := h.coversSegment(ctx, keep); !covered {
			return err
		}
	}
	m, err := h.Manifest(ctx, keep)
	if err != nil {
		return err
	}
	if err := h.checkFile(ctx, keep.file(m)); err != nil {
		return err
	}
	if err := h.checkParts(ctx, m.Parts, older); err != nil {
		return err
	}
	for _, b := range older {
		if err := h.deleteBase(ctx, b); err != nil {
			return err
		}
		p.Bases, p.Bytes = p.Bases+1, p.Bytes+b.Size
	}
	return h.deleteSegments(ctx, keep.Index, p)
}

func (h *History) coversSegment(ctx context.Context, b Base) (bool, error) {
	for s, err := range h.Segments(ctx, 0) {
		return err == nil && s.Last <= b.Index, err
	}
	return false, nil
}

func (h *History) deleteBase(ctx context.Context, b Base) error {
	if err := h.store.Delete(ctx, b.ManifestName()); err != nil || b.Name == "" {
		return err
	}
	return h.store.Delete(ctx, b.Name)
}

// deleteSegments deletes the segments that end at or before index. It keeps the last segment, which
// nodes compare with their log when they resume.
func (h *History) deleteSegments(ctx context.Context, index uint64, p *Pruned) error {
	var names []string
	var size int64
	flush := func() error {
		if len(names) == 0 {
			return nil
		}
		if err := h.store.Delete(ctx, names...); err != nil {
			return err
		}
		p.Segments, p.Bytes, names, size = p.Segments+len(names), p.Bytes+size, nil, 0
		return nil
	}
	var previous Segment
	for s, err := range h.Segments(ctx, 0) {
		if err == nil && len(names) == deleteBatch {
			err = flush()
		}
		if err != nil {
			return err
		}
		if previous.Name != "" {
			names, size = append(names, previous.Name), size+previous.Size
		}
		if previous = s; s.Last > index {
			break
		}
	}
	return flush()
}
