package shipping

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
)

// listTimeout is how long the store may take for one page of a listing. The store's own limit
// applies to the other requests of a survey.
const listTimeout = 20 * time.Second

// storedBase is a base that has a manifest.
type storedBase struct {
	history.Base
	manifest  history.Manifest
	damaged   bool  // one of its objects is missing or was cut, or the manifest is corrupt
	lacksPart bool  // one of its parts is missing or was cut
	unread    error // why this node may not read the manifest, or nil
}

func (b *storedBase) object() object {
	m := &b.manifest
	return object{base: b, Segment: history.Segment{Name: cmp.Or(b.Name, b.ManifestName()), First: b.Index,
		Last: b.Index, Term: m.Term, Time: m.Time, Revision: m.Revision, HasRevision: true}}
}

// lister lists a history, and determines the origin of its objects.
type lister struct {
	history *history.History
	judge   *judge
	bases   []storedBase // as of the last call to listBases
}

// listBases reads only the manifests that have changed.
func (l *lister) listBases(ctx context.Context) error {
	ctx, stall := withStallTimer(ctx, listTimeout)
	defer stall.Close()
	listed, err := l.history.AllBases(ctx)
	if err != nil {
		return err
	}
	var bases []storedBase
	for _, b := range listed {
		stall.Restart()
		if !b.HasManifest() {
			continue
		}
		if i := slices.IndexFunc(l.bases, func(s storedBase) bool { return s.Base == b && s.unread == nil }); i >= 0 {
			bases = append(bases, l.bases[i])
			continue
		}
		shrunk := slices.ContainsFunc(l.bases, func(s storedBase) bool { return s.Name == b.Name && s.Size > b.Size })
		s := storedBase{Base: b, damaged: b.Size == 0 || shrunk}
		switch m, err := l.history.Manifest(ctx, b); {
		case err == nil:
			s.manifest = m
		case errors.Is(err, objectstore.ErrNotFound): // a node has just pruned it
			continue
		case errors.As(err, new(*history.CorruptError)):
			s.damaged = true
		case errors.Is(err, objectstore.ErrDenied), errors.As(err, new(*history.FormatError)):
			s.unread = err // which must not stop the shipping
		default:
			return err
		}
		bases = append(bases, s)
	}
	l.bases = bases
	stall.Pause() // the store limits the time for each page
	return l.findMissingParts(ctx)
}

func (l *lister) findMissingParts(ctx context.Context) error {
	if !slices.ContainsFunc(l.bases, func(b storedBase) bool { return len(b.manifest.Parts) > 0 }) {
		return nil
	}
	listing, err := l.history.Parts(ctx)
	if err != nil {
		return err
	}
	for i := range l.bases {
		l.bases[i].lacksPart = listing.Require(l.bases[i].manifest.Parts...) != nil
	}
	return nil
}

// objects yields all of l.bases, and the segments that end at from or later, ascending by Last.
func (l *lister) objects(ctx context.Context, from uint64) iter.Seq2[object, error] {
	return func(yield func(object, error) bool) {
		ctx, stall := withStallTimer(ctx, listTimeout)
		defer stall.Close()
		emit := func(o object) bool {
			var err error
			o.origin, err = l.judge.originOf(ctx, o)
			stall.Restart()
			return yield(o, err) && err == nil
		}
		bases := l.bases
		for segment, err := range l.history.Segments(ctx, max(from, 1)-1) {
			if err != nil {
				yield(object{}, err)
				return
			}
			for ; len(bases) > 0 && bases[0].Index < segment.Last; bases = bases[1:] {
				if !emit(bases[0].object()) {
					return
				}
			}
			if !emit(object{Segment: segment}) {
				return
			}
		}
		for len(bases) > 0 && emit(bases[0].object()) {
			bases = bases[1:]
		}
	}
}

// consistent is like objects, but ends with a *conflictError at the first sign of another history.
func (l *lister) consistent(ctx context.Context, from uint64) iter.Seq2[object, error] {
	return func(yield func(object, error) bool) {
		var previous object
		for o, err := range l.objects(ctx, from) {
			if c := conflictIn(previous, o); err == nil && c != nil {
				err = c
			}
			if previous = o; !yield(o, err) || err != nil {
				return
			}
		}
	}
}
