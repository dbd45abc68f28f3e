package shipping

import (
	"context"
	"errors"
	"time"
)

// resume finds the first entry that the store lacks and that this node can supply. It lists only
// the segments that overlap the local log, because a history can have hundreds of thousands.
func (l *logShipper) resume(ctx context.Context) error {
	began, before := time.Now(), firstOnDisk(l.replica)-1
	span, err := l.listFrom(ctx, max(l.backlog.shipped, before))
	if err == nil && !l.listed.IsZero() && span.firstEnd != l.backlog.shipped {
		l.requestSurvey() // segments were deleted, or this node cannot see whether they connect
		if span.empty() && l.backlog.shipped > before {
			l.backlog.setShipped(0)
			span, err = l.listFrom(ctx, before)
		}
	}
	if err != nil {
		return err
	}
	// Another history may have appeared since the last survey, and must not be continued.
	last := object{Segment: span.last}
	last.origin, err = newJudge(l.replica).originOf(ctx, last)
	if c := conflictIn(object{}, last); c != nil {
		l.raise(c)
		return c
	}
	if err != nil && !errors.Is(err, errBehindStore) {
		return err
	}
	l.backlog.setShipped(max(span.reach, l.backlog.shipped))
	l.resumed, l.listed = err == nil, began
	l.publish()
	return err
}

// listFrom summarizes the segments that end at index or later.
func (l *logShipper) listFrom(ctx context.Context, index uint64) (s span, err error) {
	ctx, stall := withStallTimer(ctx, l.timeout(0))
	defer stall.Close()
	for segment, err := range l.history.Segments(ctx, max(index, 1)-1) {
		if err != nil {
			return s, err
		}
		if s.empty() {
			s.firstEnd, s.reach = segment.Last, segment.Last
		}
		s.add(segment)
		stall.Restart()
	}
	return s, nil
}
