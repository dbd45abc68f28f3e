package service

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/replica/watch"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	defaultHeartbeat = 10 * time.Second
	minHeartbeat     = 250 * time.Millisecond
	maxHeartbeat     = time.Minute
	// hurriedHeartbeat is the interval while other keys quickly replace the history.
	hurriedHeartbeat = time.Second
)

var (
	errTooManyWatches  = &busyError{"concurrent watches"}
	errTooManyListings = &busyError{"concurrent large listings"}
)

var _ transport.WatchServer = (*Service)(nil)

// Watch implements transport.WatchServer.
func (s *Service) Watch(ctx context.Context, r *kvoncev1.WatchRequest, send func(*kvoncev1.WatchResponse) error) error {
	h := s.started.Load()
	if h == nil {
		return send(&kvoncev1.WatchResponse{Error: responseToError(replica.ErrNotReady)})
	}
	w := &watchStream{requestHandler: h, request: r, creds: transport.CredentialsOf(ctx), send: send,
		need: needOfRange(access.Read, r.GetStart(), r.GetEnd()), stream: budget.StreamOf(ctx)}
	w.user = h.budgets.UserOf(w.creds)
	following := w.user
	following.Control = true // changes must not queue behind the user's listings
	w.slots, w.changes = h.budgets.Watches.For(w.user), h.budgets.WatchBytes.For(following)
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
	return send(&kvoncev1.WatchResponse{Error: h.rejection(err)})
}

// watchStream serves one watch.
type watchStream struct {
	*requestHandler
	request    *kvoncev1.WatchRequest
	creds      access.Credentials
	need       access.Need
	send       func(*kvoncev1.WatchResponse) error
	sendFailed bool

	stream *budget.Stream
	user   budget.User
	// slots is charged for the watch itself, and changes for its frames of changes.
	slots, changes budget.Account
	// credit has been taken from the changes account for the next frame.
	credit int64
	// listing is the account for the listing's frames, if there is one. It has been charged the
	// held amount.
	listing budget.Account
	held    int64
}

func (w *watchStream) run(ctx context.Context) error {
	if !w.slots.Take(1) {
		return errTooManyWatches
	}
	defer w.slots.Give(1)
	defer w.holdForListing(0)
	watcher, listing, revision, err := w.open(ctx)
	if err != nil {
		return err
	}
	if watcher != nil {
		defer watcher.Close()
	}
	id := w.replica.View().ClusterID()
	if err := w.deliverCharged(&kvoncev1.WatchResponse{Incarnation: id[:], Revision: revision}, w.listing, nil); err != nil {
		return err
	}
	if listing != nil {
		if w.request.GetKeysOnly() {
			listing = withoutValues(listing)
		}
		if err := w.list(ctx, listing, revision); err != nil || watcher == nil {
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
	if err == nil && !view.CanServe() {
		err = replica.ErrNotReady
	}
	if err == nil {
		err = authorize(w.replica, view, w.creds, w.need)
	}
	if err == nil {
		err = validateWatch(r, view)
	}
	if mode := r.GetMode(); err == nil && (mode == kvoncev1.WatchRequest_LIST_AND_FOLLOW || mode == kvoncev1.WatchRequest_LIST_ONLY) {
		// Take the state after the wait, so that a waiting listing retains no overwritten values.
		w.listing = w.budgets.WatchBytes.For(w.user)
		err = w.reserveForListing(ctx)
		view = w.replica.View()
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
		return unknownKind("mode")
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

func (w *watchStream) authorized() error {
	return authorize(w.replica, w.replica.View(), w.creds, w.need)
}

// follow sends changes as they happen, and a heartbeat when there are none.
func (w *watchStream) follow(ctx context.Context, watcher *watch.Watcher) error {
	interval := heartbeatOf(w.request)
	heartbeat := time.NewTimer(interval)
	defer heartbeat.Stop()
	aging, lastSent := watcher.Aging(), time.Now()
	for {
		due := false
		select {
		case <-aging:
			heartbeat.Reset(min(interval, hurriedHeartbeat) - time.Since(lastSent))
			aging = nil
			continue
		case <-watcher.Ready():
		case <-heartbeat.C:
			due = true
		case <-ctx.Done():
			// If the node is draining, a quiet watch must not resume from its last heartbeat, which
			// the other nodes' history may no longer cover. This fails if the client has left.
			_, _, _ = w.trySendNext(watcher, true)
			return ctx.Err()
		}
		if due && w.slots.Overdrawn() {
			w.slots.Reject()
			return errTooManyWatches
		}
		sent, err := w.sendNext(ctx, watcher, due)
		if err != nil {
			return err
		}
		if sent {
			heartbeat.Reset(interval)
			aging, lastSent = watcher.Aging(), time.Now()
		}
	}
}

func heartbeatOf(r *kvoncev1.WatchRequest) time.Duration {
	if r.GetHeartbeatMs() == 0 {
		return defaultHeartbeat
	}
	return min(max(time.Duration(r.GetHeartbeatMs())*time.Millisecond, minHeartbeat), maxHeartbeat)
}
