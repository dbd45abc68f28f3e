package shipping

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/backup/history"
)

var (
	// errBehindStore means that the store has entries that this node cannot compare with its log
	// yet.
	errBehindStore = errors.New("this node has not caught up with the store")
	errConflict    = errors.New("the store holds a different history under this cluster's ID")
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
	if err = l.recheckConflict(ctx); err == nil {
		l.conflicting = history.Segment{}
		if err = l.verifyHistory(ctx, span.last); errors.Is(err, errConflict) {
			l.conflicting = span.last
		}
	}
	l.update(func(k *knowledge) {
		k.verified, k.conflict = err == nil, errors.Is(err, errConflict) || k.conflict && err != nil
	})
	if l.conflicting.Name != "" {
		return err
	}
	l.backlog.setShipped(max(span.reach, l.backlog.shipped))
	l.resumed, l.listed = err == nil, began
	l.publish()
	return err
}

// recheckConflict verifies the conflicting segment again for as long as the store holds it. The
// listing in resume omits it once the local log begins later.
func (l *logShipper) recheckConflict(ctx context.Context) error {
	if l.conflicting.Name == "" {
		return nil
	}
	listing, stall := withStallTimer(ctx, l.timeout(0))
	defer stall.Close()
	for segment, err := range l.history.Segments(listing, l.conflicting.Last-1) {
		switch {
		case err != nil:
			return err
		case segment.Name == l.conflicting.Name:
			return l.verifyHistory(ctx, segment)
		case segment.Last > l.conflicting.Last:
			return nil
		}
	}
	return nil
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

// verifyHistory checks that the store's last entry is also this cluster's. It differs if all data
// directories were rolled back, or if one backup was restored twice with the same cluster ID. Terms
// can repeat in both cases, so the entry's wall time is compared too.
func (l *logShipper) verifyHistory(ctx context.Context, last history.Segment) error {
	if last.Last > l.replica.View().Index() {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		newest, err := l.replica.Newest(ctx)
		if err != nil {
			return errBehindStore
		}
		if last.Last > newest.Index() {
			return fmt.Errorf("%w: it ends at entry %d, but the cluster is at %d", errConflict, last.Last, newest.Index())
		}
	}
	e, err := l.replica.Committed(last.Last)
	if errors.Is(err, raft.ErrLogNotFound) && (last.Name == "" || last.Name != l.conflicting.Name) {
		return nil
	} else if err != nil && !errors.Is(err, raft.ErrLogNotFound) {
		return fmt.Errorf("read log entry %d: %w", last.Last, err)
	}
	if e.Term != last.Term || !history.EntryTime(&e).Equal(last.Time) {
		return fmt.Errorf("%w: its entry %d, of term %d, is not the cluster's", errConflict, last.Last, last.Term)
	}
	return nil
}
