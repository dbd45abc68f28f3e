package replay

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/archive"
)

// NewArchive returns an empty archive. Each call closes and deletes the archive of the previous
// call.
type NewArchive func() (archive.Store, error)

// Restore returns the state at the plan's target, whose finished messages are in the last archive
// that it requested. It starts from the newest base that works, and warns of those that do not.
func (p *Plan) Restore(ctx context.Context, newArchive NewArchive) (*fsm.State, Point, error) {
	var skipped []error
	var first error
	for _, b := range slices.Backward(p.bases()) {
		r, err := p.start(ctx, b, newArchive, p.catalog.reader.warn)
		if err == nil {
			for _, cause := range skipped {
				p.catalog.reader.warn(fmt.Errorf("%w; using the base at index %d and the log instead", cause, b.Index))
			}
			skipped = nil
			err = r.replay(ctx, b)
		}
		if err == nil {
			return r.result, r.reached, nil
		}
		mismatch, differs := errors.AsType[*digestError](err)
		switch {
		case r == nil && unusable(err):
			skipped = append(skipped, err)
		case differs && mismatch.verified.Index == b.Index: // the base may come from a node with corrupt memory
			skipped = append(skipped, fmt.Errorf("%s may be wrong: %w", b.Name, mismatch.mismatch))
		default:
			return nil, Point{}, err
		}
		if first == nil {
			first = err
		}
	}
	return nil, Point{}, p.withEarlierRange(first)
}

// withEarlierRange adds the end of the previous range to the error of a range without a usable
// base.
func (p *Plan) withEarlierRange(err error) error {
	i := slices.Index(p.catalog.Ranges, p.span)
	switch {
	case !unusable(err), lacksKey(err): // the previous range may need the same key
		return err
	case i == 0:
		return fmt.Errorf("%w. No usable base precedes the target; restore a point after a later base, "+
			"or put back an intact copy of this one", err)
	}
	return unreachable(err, p.catalog.Ranges[i-1].To)
}

// bases returns the bases from which the log leads to the target, oldest first.
func (p *Plan) bases() []Base {
	return slices.DeleteFunc(slices.Clone(p.catalog.Bases), func(b Base) bool {
		return b.Index < p.span.From.Index || b.Index > p.index || b.Manifest.Revision > p.revision
	})
}

// start loads a base.
func (p *Plan) start(ctx context.Context, b Base, newArchive NewArchive, reportCorrupt func(error)) (_ *run, err error) {
	r := &run{Plan: p, reportCorrupt: reportCorrupt}
	r.digests.warn, r.digests.lenient = p.catalog.reader.warn, p.catalog.reader.IgnoreDigests
	r.ahead = slices.DeleteFunc(slices.Clone(p.catalog.Bases), func(other Base) bool { return other.Index < b.Index })
	if r.archive, err = newArchive(); err != nil {
		return nil, err
	}
	if err := r.load(ctx, p.catalog, b); err != nil {
		return nil, err
	}
	return r, nil
}
