package shipping

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/backup/history"
)

// Outcome describes what an operator's command did.
type Outcome struct {
	BaseIndex uint64 // of the newest base
	SetAside  int    // the number of objects that were moved to Directory
	Directory string
}

// TakeBase writes a base now.
func (s *Shipper) TakeBase(ctx context.Context) (Outcome, error) {
	return s.command(ctx, func(b *baseKeeper, ctx context.Context) (Outcome, error) {
		return Outcome{}, b.takeBaseNow(ctx, "an operator requested it")
	})
}

// Resume makes this cluster's history the only one in the store, and confirms that the cluster is
// not a copy.
func (s *Shipper) Resume(ctx context.Context) (Outcome, error) {
	return s.command(ctx, func(b *baseKeeper, ctx context.Context) (Outcome, error) {
		out, err := b.reclaim(ctx)
		if err != nil {
			return out, err
		}
		b.config.Home.confirm()
		return out, b.config.Home.save()
	})
}

// command runs f between two steps of the baseKeeper. Once f has started, ctx ends only the wait.
func (s *Shipper) command(ctx context.Context, f func(*baseKeeper, context.Context) (Outcome, error)) (Outcome, error) {
	var out Outcome
	done := make(chan error, 1)
	run := func(ctx context.Context, b *baseKeeper) {
		var err error
		if out, err = f(b, ctx); err != nil {
			s.config.Log.Warn("an operator's command for the continuous backup failed", "error", err)
		}
		out.BaseIndex = s.knowledge().chain.base.Index
		done <- err
	}
	select {
	case s.commands <- run:
	case <-ctx.Done():
		return Outcome{}, context.Cause(ctx)
	}
	select {
	case err := <-done:
		return out, err
	case <-ctx.Done():
		return Outcome{}, context.Cause(ctx)
	}
}

func (b *baseKeeper) takeBaseNow(ctx context.Context, reason string) error {
	if err := b.checkOwnership(ctx); err != nil {
		return err
	}
	if err := b.takeBase(ctx, reason, true); err != nil {
		return err
	}
	return b.checkOwnership(ctx)
}

func (b *baseKeeper) checkOwnership(ctx context.Context) error {
	err := b.surveyor.survey(ctx, true)
	if c := b.knowledge().conflict; c != nil {
		return fmt.Errorf("%w; stop every copy of this cluster, then run 'kvnode admin backup-resume'", c)
	}
	return err
}

// reclaim sets aside the objects of other histories, and withdraws all disputes.
func (b *baseKeeper) reclaim(ctx context.Context) (out Outcome, err error) {
	l := &lister{history: b.history, judge: newJudge(b.replica)}
	if _, err := l.judge.catchUp(ctx); err != nil {
		return out, errCannotRead
	}
	names, disputes, err := b.findForeign(ctx, l)
	if err == nil && len(names) > 0 {
		if err = b.stopCopies(ctx); err == nil {
			var later []string
			later, disputes, err = b.findForeign(ctx, l)
			names = slices.Compact(slices.Sorted(slices.Values(append(names, later...))))
		}
	}
	if err == nil && len(names) > 0 {
		out.SetAside, out.Directory = len(names), b.history.AsideDirectory(b.config.Now())
		b.config.Log.Warn("setting aside another history of this cluster", "objects", len(names), "directory", out.Directory)
		err = b.history.SetAside(ctx, out.Directory, names)
	}
	if err == nil && len(disputes) > 0 {
		err = b.config.Store.Delete(ctx, disputes...)
	}
	switch {
	case err != nil:
		return out, err
	case len(names) == 0:
		return out, b.checkOwnership(ctx)
	}
	// The latest point then depends on no object whose origin is unproven.
	return out, b.takeBaseNow(ctx, "another history was set aside")
}

// stopCopies stores one entry of this history, and gives a copy that still writes the time to find
// it. That copy would otherwise replace the objects that are set aside.
func (b *baseKeeper) stopCopies(ctx context.Context) error {
	view := b.replica.View()
	if e, err := b.replica.Committed(view.Index()); err == nil {
		end := &history.Checkpoint{Revision: view.Revision(), Digest: view.Digest()}
		if _, err := b.history.PutSegment(ctx, []raft.Log{e}, end); err != nil {
			return err
		}
	}
	sleep(ctx, b.surveyEvery()+requestTimeout)
	return context.Cause(ctx)
}

// findForeign returns the names of the objects to set aside, and of the notes that dispute any.
// Where the log is compacted, it includes all objects that may be foreign.
func (b *baseKeeper) findForeign(ctx context.Context, l *lister) (names, disputes []string, err error) {
	notes, _, err := b.history.Notes(ctx)
	if err = errors.Join(err, l.listBases(ctx)); err != nil {
		return nil, nil, err
	}
	f, err := findFork(ctx, l, b.knowledge().conflict)
	if err != nil {
		return nil, nil, err
	}
	for _, n := range notes {
		if n.Kind != history.Disputed {
			continue
		}
		disputes = append(disputes, b.history.NoteName(n))
		if first := b.history.FirstIndex(n.Object); first > f.proven {
			f.include(first, first)
		}
	}
	if f.first == 0 {
		return nil, disputes, nil
	}
	if f.proven <= f.last { // nothing shows that the other history ends
		f.last = math.MaxUint64
	}
	for o, err := range l.objects(ctx, f.first) {
		if err != nil {
			return nil, nil, err
		}
		if o.origin == foreign || (o.origin == unproven && o.Last >= f.first && o.First <= f.last) {
			if names = append(names, o.Name); o.base != nil && o.base.Name != "" {
				names = append(names, o.base.ManifestName())
			}
		}
	}
	return names, disputes, nil
}

// fork is the range of indexes in which the store shows another history.
type fork struct {
	first, last uint64 // both are 0 if it shows none
	proven      uint64 // the last index of the last own object
}

func (f *fork) include(first, last uint64) {
	f.first, f.last = min(cmp.Or(f.first, first), first), max(f.last, last)
}

// findFork lists the whole history. The known conflict may be nil.
func findFork(ctx context.Context, l *lister, known *conflictError) (f fork, err error) {
	var previous object
	for o, err := range l.objects(ctx, 0) {
		if err != nil {
			return f, err
		}
		if c := conflictIn(previous, o); c != nil {
			f.include(c.first, o.Last)
		} else if known != nil && slices.Contains(known.objects, o.Name) {
			f.include(o.First, o.Last)
		}
		// The lone entry from stopCopies says nothing about the objects before it.
		lone := o.base == nil && o.First == o.Last && o.First != previous.Last+1
		if previous = o; o.origin == own && !lone {
			f.proven = o.Last
		}
	}
	return f, nil
}
