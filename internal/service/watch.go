package service

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/access"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/watch"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// maxWatches limits the number of watches on one node.
	maxWatches = 100_000
	// maxListings limits the number of concurrent listings that span more than one frame. Each such
	// listing retains a version of the key space.
	maxListings = 64

	defaultHeartbeat = 10 * time.Second
	minHeartbeat     = 250 * time.Millisecond
	maxHeartbeat     = time.Minute
)

var _ transport.WatchServer = (*Service)(nil)

// Watch implements transport.WatchServer.
func (s *Service) Watch(ctx context.Context, r *kvoncev1.WatchRequest, send func(*kvoncev1.WatchResponse) error) error {
	q := s.started.Load()
	if q == nil {
		return send(&kvoncev1.WatchResponse{Error: responseToError(replica.ErrNotReady)})
	}
	w := &watchStream{requestHandler: q, request: r, claim: transport.ClaimOf(ctx), send: send,
		need: needOfRange(access.Read, r.GetStart(), r.GetEnd())}
	err := w.run(ctx)
	if _, denied := errors.AsType[*permissionError](err); denied || errors.Is(err, errUnauthenticated) {
		s.recordAudit(ctx, statusOf(err), "watch", string(r.GetStart()))
	}
	switch {
	case err == nil || w.sendFailed:
		return err
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return send(&kvoncev1.WatchResponse{Error: q.rejection(err)})
}

// watchStream serves one watch.
type watchStream struct {
	*requestHandler
	request    *kvoncev1.WatchRequest
	claim      access.Claim
	need       access.Need
	send       func(*kvoncev1.WatchResponse) error
	sendFailed bool
}

func (w *watchStream) run(ctx context.Context) error {
	defer w.watches.Add(-1)
	if w.watches.Add(1) > maxWatches {
		return &watchLimitError{"watches", maxWatches}
	}
	watcher, listing, revision, err := w.open(ctx)
	if err != nil {
		return err
	}
	if watcher != nil {
		defer watcher.Close()
	}
	id := w.replica.View().Incarnation()
	if err := w.deliver(&kvoncev1.WatchResponse{Incarnation: id[:], Revision: revision}); err != nil {
		return err
	}
	if listing != nil {
		if err := w.list(listing, revision); err != nil || watcher == nil {
			return err
		}
	}
	return w.follow(ctx, watcher)
}

// open validates the request against the state from a linearizable read, and returns the starting
// point of the watch.
func (w *watchStream) open(ctx context.Context) (watcher *watch.Watcher, listing iter.Seq[fsm.KeyValue], revision uint64, err error) {
	r := w.request
	keys := watch.Range{Start: string(r.GetStart()), End: string(r.GetEnd())}
	view, err := w.replica.Newest(ctx)
	if err == nil && !view.Born() {
		err = replica.ErrNotReady
	}
	if err == nil {
		err = authorize(view, w.claim, w.need)
	}
	if err == nil {
		err = validateWatch(r, view)
	}
	if err != nil {
		return nil, nil, 0, err
	}
	revision = view.Revision()
	switch r.GetMode() {
	case kvoncev1.WatchRequest_AFTER_REVISION:
		revision = r.GetAfterRevision()
	case kvoncev1.WatchRequest_LIST_AND_FOLLOW:
		listing = view.Listing(keys.Start, keys.End, true)
	case kvoncev1.WatchRequest_LIST_ONLY:
		return nil, view.Listing(keys.Start, keys.End, false), revision, nil
	}
	watcher, err = w.replica.Watches().Watch(keys, revision)
	return watcher, listing, revision, err
}

func validateWatch(r *kvoncev1.WatchRequest, view *fsm.State) error {
	_, known := kvoncev1.WatchRequest_Mode_name[int32(r.GetMode())]
	limit := view.Settings()[fsm.MaxKeyBytes]
	switch longest := max(len(r.GetStart()), len(r.GetEnd())-1); {
	case !known:
		return invalid("mode", "is of an unknown kind")
	case uint64(longest) > limit:
		return &keyTooLongError{"the watched key or range", longest, limit}
	case len(r.GetEnd()) > 0 && string(r.GetEnd()) <= string(r.GetStart()):
		return invalid("end", "must be greater than start, or empty for no upper bound")
	case r.GetAfterRevision() > 0 && r.GetMode() != kvoncev1.WatchRequest_AFTER_REVISION:
		return invalid("after_revision", "requires the mode AFTER_REVISION")
	case r.GetAfterRevision() > view.Revision():
		return invalid("revision", "%d is in the future; the cluster is at revision %d", r.GetAfterRevision(), view.Revision())
	}
	return nil
}

// deliver sends a frame if the caller still has permission to read it. The state used for the check
// is at least as new as the frame's events, so no event that follows a revocation is ever sent.
func (w *watchStream) deliver(frame *kvoncev1.WatchResponse) error {
	if err := w.authorized(); err != nil {
		return err
	}
	err := w.send(frame)
	w.sendFailed = err != nil
	return err
}

func (w *watchStream) authorized() error { return authorize(w.replica.View(), w.claim, w.need) }

func (w *watchStream) list(listing iter.Seq[fsm.KeyValue], revision uint64) error {
	admitted := false
	for frame := range listingFrames(listing) {
		if frame.Partial && !admitted {
			admitted = true
			defer w.listings.Add(-1)
			if w.listings.Add(1) > maxListings {
				return &watchLimitError{"large listings", maxListings}
			}
		}
		frame.Listing, frame.Revision = true, revision
		if err := w.deliver(frame); err != nil {
			return err
		}
	}
	return nil
}

// follow sends changes as they happen, and a heartbeat when there are none.
func (w *watchStream) follow(ctx context.Context, watcher *watch.Watcher) error {
	interval := heartbeatOf(w.request)
	heartbeat := time.NewTimer(interval)
	defer heartbeat.Stop()
	for {
		due := false
		select {
		case <-watcher.Ready():
		case <-heartbeat.C:
			due = true
		case <-ctx.Done():
			return ctx.Err()
		}
		sent, err := w.sendNext(watcher, due)
		if err != nil {
			return err
		}
		if sent {
			heartbeat.Reset(interval)
		}
	}
}

// sendNext sends the watcher's next batch. It skips an empty batch unless a heartbeat is due.
func (w *watchStream) sendNext(watcher *watch.Watcher, heartbeat bool) (sent bool, err error) {
	memory := frameMemories.Get().(*frameMemory)
	defer memory.release()
	batch, err := watcher.Next(memory.events)
	if err != nil {
		return false, err
	}
	if len(batch.Events) == 0 && !heartbeat && !batch.Continued {
		return false, w.authorized()
	}
	memory.events = batch.Events
	return true, w.deliver(&kvoncev1.WatchResponse{Events: memory.convert(), Revision: batch.Revision, Partial: batch.Partial})
}

func heartbeatOf(r *kvoncev1.WatchRequest) time.Duration {
	if r.GetHeartbeatMs() == 0 {
		return defaultHeartbeat
	}
	return min(max(time.Duration(r.GetHeartbeatMs())*time.Millisecond, minHeartbeat), maxHeartbeat)
}

// watchLimitError reports that a node has reached its limit for watches or for large listings.
type watchLimitError struct {
	what  string
	limit int
}

func (e *watchLimitError) Error() string {
	return fmt.Sprintf("too many concurrent %s (the limit is %d per node); retry later or on another node", e.what, e.limit)
}

func (e *watchLimitError) Unwrap() error { return replica.ErrBusy }
