package parts

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/kvonce/kvonce/internal/backup/history"
)

const (
	// maxAgeWithExpired is the age from which a part is rewritten if anything in it has expired. It
	// equals the default retention of messages, so that most parts expire first.
	maxAgeWithExpired = 14 * 24 * time.Hour
	// checkInterval is how often a part's checksum is verified, starting with its first reuse. It is
	// below a day, so that each daily base verifies all the parts that it shares with older ones.
	checkInterval = 12 * time.Hour
	// minMerged is the lowest number of small neighbors that are worth replacing with one part.
	minMerged = 8
)

// reusable returns the stored parts that the new base keeps, in the order of time.
func (w *Writer) reusable(ctx context.Context) ([]history.Part, error) {
	previous, err := w.previousBase(ctx)
	if err != nil {
		return nil, err
	}
	listing, err := w.History.Parts(ctx)
	if err != nil {
		return nil, err
	}
	drafts, err := w.drafts(ctx, listing, previous)
	if err != nil {
		return nil, err
	}
	for _, p := range previous.Parts {
		if err := listing.Require(p); err != nil {
			w.Log.Warn("a part of the continuous backup is lost; the bases that list it cannot be restored", "error", err)
		}
	}
	var kept []history.Part
	for i, p := range slices.Concat(drafts, previous.Parts) {
		isDraft := i < len(drafts)
		overlaps := slices.ContainsFunc(kept, func(o history.Part) bool { return o.From < p.Before && p.From < o.Before })
		if overlaps || listing.Require(p) != nil {
			continue
		}
		// A draft may come from a copy of the cluster, or from a node that then found its archive corrupt.
		if ok, err := w.review(ctx, &p, w.Strict || isDraft); err != nil {
			return nil, err
		} else if ok {
			kept, w.covered = append(kept, p), w.covered+p.Live.Records
		}
		w.progress.Add(1)
	}
	slices.SortFunc(kept, func(a, b history.Part) int { return cmp.Compare(a.From, b.From) })
	kept = w.withoutSmallRuns(kept)
	w.discard(ctx, drafts, kept)
	return kept, nil
}

// age counts a time in the future as old too, so that a wrong clock cannot postpone anything.
func (w *Writer) age(t time.Time) time.Duration { return w.Now.Sub(t).Abs() }

// previousBase returns the newest readable manifest that does not follow the state, if there is one.
func (w *Writer) previousBase(ctx context.Context) (history.Manifest, error) {
	bases, err := w.History.AllBases(ctx)
	for _, b := range slices.Backward(bases) {
		if !b.HasManifest() || b.Index > w.State.Index() {
			continue
		}
		if m, err := w.History.Manifest(ctx, b); !history.Unreadable(err) {
			return m, err
		}
	}
	return history.Manifest{}, err
}

// drafts returns the parts that were completed since the previous base, newest first.
func (w *Writer) drafts(ctx context.Context, listing history.PartListing, previous history.Manifest) (drafts []history.Part, _ error) {
	for _, name := range slices.Sorted(maps.Keys(listing)) {
		if listing[name].Index < previous.Index || contains(previous.Parts, name) {
			continue
		}
		if p, err := w.History.Receipt(ctx, name); err == nil {
			drafts = append(drafts, p)
		} else if !history.Unreadable(err) {
			return nil, err
		}
	}
	slices.SortStableFunc(drafts, func(a, b history.Part) int { return cmp.Compare(b.Index, a.Index) })
	return drafts, nil
}

func contains(list []history.Part, name string) bool {
	return slices.ContainsFunc(list, func(p history.Part) bool { return p.Name == name })
}

// discard deletes this node's outdated drafts, so that failing attempts do not fill the store.
func (w *Writer) discard(ctx context.Context, drafts, kept []history.Part) {
	drafts = slices.DeleteFunc(drafts, func(p history.Part) bool { return p.Node != w.Node || contains(kept, p.Name) })
	if len(drafts) > 0 {
		_ = w.History.DiscardParts(ctx, drafts) // pruning deletes what remains
	}
}

// review updates a part's description for the new base, and reports whether to keep the part. The
// state's digest confirms a part only if nothing in it has expired, which strict requires.
func (w *Writer) review(ctx context.Context, p *history.Part, strict bool) (keep bool, err error) {
	if p.Recipients != w.Recipients || p.Index > w.State.Index() || p.Before > w.State.Inbox().Extent().Bound() {
		return false, nil
	}
	if cursors, err := w.State.Inbox().CursorsIn(p.From, p.Before); err != nil {
		return false, err
	} else if cursors != p.Cursors {
		if p.Live, err = w.measure(ctx, *p); err != nil {
			return false, err
		}
		p.Cursors = cursors
	}
	switch {
	case p.Live != p.Stored && (strict || w.age(p.Written) >= maxAgeWithExpired || 2*p.Live.Bytes <= p.Stored.Bytes):
		return false, nil
	case p.Live != p.Stored && (p.Live.Bytes >= p.Stored.Bytes || p.Live.Records > p.Stored.Records):
		return false, nil // expiry does not explain the difference
	case !strict && w.age(p.Checked) < checkInterval:
		return true, nil
	}
	p.Checked = w.Now.UTC().Truncate(time.Second)
	return w.intact(ctx, *p)
}

// intact downloads a part, twice if necessary. It returns an error only if the whole store fails.
func (w *Writer) intact(ctx context.Context, p history.Part) (bool, error) {
	failure := w.History.CheckPart(ctx, p)
	if failure != nil {
		failure = w.History.CheckPart(ctx, p)
	}
	if failure == nil {
		return true, nil
	}
	if _, err := w.History.Exists(ctx, p.Name); err != nil {
		return false, err
	}
	w.Log.Warn("a part of the continuous backup is unreadable; uploading its messages again", "error", failure)
	if errors.As(failure, new(*history.CorruptError)) {
		return false, w.History.MarkCorrupt(ctx, p)
	}
	return false, nil
}

// withoutSmallRuns leaves out the runs of parts that fit into one, so that they are written as one.
// No part may be more than half of its run, which bounds how often a message is uploaded again.
func (w *Writer) withoutSmallRuns(list []history.Part) (kept []history.Part) {
	for len(list) > 0 {
		var sum history.Totals
		var largest uint64
		run := 0
		for i, p := range list {
			if sum, largest = sum.Plus(p.Live), max(largest, p.Live.Bytes); !w.fits(sum) {
				break
			}
			if i+1 >= minMerged && 2*largest <= sum.Bytes {
				run = i + 1
			}
		}
		if run == 0 {
			kept, run = append(kept, list[0]), 1
		}
		list = list[run:]
	}
	return kept
}
