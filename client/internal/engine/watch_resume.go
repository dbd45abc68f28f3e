package engine

import (
	"context"
	"encoding/hex"
	"errors"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// maxSilenceDoublings limits how often the timeout for a late frame is doubled.
const maxSilenceDoublings = 4

// errWatchDone means that the consumer has left its loop, or that a list-only watch has finished
// its listing.
var errWatchDone = errors.New("the watch is done")

// watcher holds the position of one watch, which is preserved across streams. It runs on the
// consumer's goroutine, so a slow consumer causes no buffering beyond the stream's flow control
// window.
type watcher struct {
	driver *Driver
	WatchSpec
	// lostNode reports that the last stream ended for a reason other than its credentials.
	lostNode bool

	// cluster is the cluster ID that the revision field refers to, or "" if any cluster is
	// acceptable.
	cluster string
	// mode and revision specify where the next stream starts. They change only after the consumer
	// has received everything up to that position.
	mode     kvoncev1.WatchRequest_Mode
	revision uint64
	// lacking holds the addresses of the nodes that do not have the changes after the watch's
	// current revision.
	lacking []string
	// started reports that a node has accepted the watch before.
	started bool
	// listed reports that part of a listing was yielded.
	listed bool
	// failures counts the attempts since the watch last made progress. silences counts how many of
	// those attempts timed out.
	failures, silences int
}

// run passes batches to the yield function until that function returns false or the watch fails.
func (w *watcher) run(ctx context.Context, yield func(EventBatch) bool) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(w.driver.ctx, func() { cancel(errClosed) })()
	if w.cluster == "" {
		w.cluster = w.driver.watches.cluster()
	}
	for {
		s, err := w.connect(ctx)
		if err != nil {
			return err
		}
		err = w.consume(ctx, s, yield)
		s.close()
		switch {
		case errors.Is(err, errWatchDone):
			return nil
		case w.interrupted(ctx):
			return w.interruption(ctx, nil)
		case !w.canStartAgain():
			w.leave(s, err)
			return w.fail(consume.CodeUnavailable, "the listing was interrupted; repeat it: "+describeWatchFailure(err))
		}
		w.leave(s, err)
	}
}

// leave records why a stream ended. The error is never final, because the next attempt uses the
// current token and determines whether the watch can continue.
func (w *watcher) leave(s *watchStream, err error) {
	w.driver.config.Log.Debug("watch interrupted; resuming", "endpoint", s.conn.addr, "err", err)
	w.lostNode = !isDenial(err)
	if errors.Is(err, errWatchSilent) {
		w.silences++
	}
	if errors.Is(err, errHistoryGone) {
		w.lacking = append(w.lacking, s.conn.addr)
	}
	w.driver.watches.failed(s.conn, err)
}

// isDenial reports whether a node ended a watch because authentication or authorization failed.
func isDenial(err error) bool {
	rejection, ok := errors.AsType[*Error](err)
	return ok && isAuthFailure(wireCodeOf(rejection))
}

// wireCodeOf returns the protocol's code for an error that a node reported.
func wireCodeOf(rejection *Error) kvoncev1.Code {
	return kvoncev1.Code(kvoncev1.Code_value[string(rejection.Code)])
}

// consume yields the batches of one stream, and returns the reason why the stream ended.
func (w *watcher) consume(ctx context.Context, s *watchStream, yield func(EventBatch) bool) error {
	if w.cluster == "" {
		w.driver.watches.follow("", s.cluster)
	}
	w.cluster = s.cluster
	clusterID := hex.EncodeToString([]byte(s.cluster))
	emit := func(b EventBatch) bool {
		b.ClusterID = clusterID
		b.Node = s.node
		return yield(b)
	}
	first := !w.started
	w.started = true
	if w.mode == kvoncev1.WatchRequest_LIST_AND_FOLLOW || w.mode == kvoncev1.WatchRequest_LIST_ONLY {
		if err := w.list(ctx, s, emit); err != nil {
			return err
		}
	} else {
		w.mode, w.revision = kvoncev1.WatchRequest_AFTER_REVISION, s.revision
		if first && w.Progress && !emit(EventBatch{Revision: w.revision}) {
			return errWatchDone
		}
	}
	return w.follow(ctx, s, emit)
}

// list yields a listing. The watch's position advances only when the listing is complete, so an
// interrupted listing restarts from the beginning.
func (w *watcher) list(ctx context.Context, s *watchStream, yield func(EventBatch) bool) error {
	began := time.Now()
	if !w.leavesQuickly(began) {
		s.pool.stopProbing(s)
	}
	for first := true; ; first = false {
		f, err := w.receive(ctx, s)
		if err != nil {
			return err
		}
		w.listed = true
		if !w.leavesQuickly(began) {
			s.pool.stopProbing(s)
		}
		b := EventBatch{Events: f.events, Revision: f.revision, Reset: first, Listing: true, More: f.partial}
		isLastBatch := !f.partial && w.mode == kvoncev1.WatchRequest_LIST_ONLY
		if !yield(b) || isLastBatch {
			return errWatchDone
		}
		if !f.partial {
			w.mode = kvoncev1.WatchRequest_AFTER_REVISION
			w.revision = f.revision
			w.lacking = nil
			return nil
		}
	}
}

// canStartAgain reports whether the watch can continue on a new stream.
func (w *watcher) canStartAgain() bool {
	return w.mode != kvoncev1.WatchRequest_LIST_ONLY || !w.listed || w.Relists
}

// leavesQuickly reports whether a listing that began at the given time should leave a node that fails
// a probe. Otherwise it waits for its own timeout, which is longer.
func (w *watcher) leavesQuickly(began time.Time) bool {
	switch {
	case w.mode != kvoncev1.WatchRequest_LIST_ONLY:
		return true
	case w.silences > 0: // On a link that keeps stalling, the listing would never finish.
		return false
	case time.Since(began) > w.driver.config.timing.probe: // Starting again would discard too much.
		return false
	}
	return w.canStartAgain()
}

// follow yields changes. Partial frames are held back until their revision is complete.
func (w *watcher) follow(ctx context.Context, s *watchStream, yield func(EventBatch) bool) error {
	var events []event
	for {
		f, err := w.receive(ctx, s)
		if err != nil {
			return err
		}
		if events == nil {
			events = f.events
		} else {
			events = append(events, f.events...)
		}
		if f.partial {
			continue
		}
		if f.revision > w.revision {
			w.revision, w.lacking = f.revision, nil
		}
		w.failures, w.silences = 0, 0
		isWanted := len(events) > 0 || w.Progress
		if isWanted && !yield(EventBatch{Events: events, Revision: w.revision}) {
			return errWatchDone
		}
		events = nil
	}
}

// receive returns the next frame. Its timeout grows after each timeout, so that a large frame
// eventually gets through a slow link.
func (w *watcher) receive(ctx context.Context, s *watchStream) (*watchFrame, error) {
	allowedDelay := w.driver.config.timing.silence << min(w.silences, maxSilenceDoublings)
	f, err := s.receive(w.Heartbeat + allowedDelay)
	// A frame that was already buffered can arrive after the watch was interrupted.
	if err == nil && w.interrupted(ctx) {
		return nil, context.Canceled
	}
	return f, err
}

// reset handles missing history: the watch fails, or lists its keys again if it resets.
func (w *watcher) reset(reason string) error {
	w.lacking = nil
	if w.mode != kvoncev1.WatchRequest_AFTER_REVISION {
		return nil // there is no position to lose
	}
	if !w.Resets {
		return w.fail(convert.Code(kvoncev1.Code_HISTORY_GONE), reason+"; list the keys again")
	}
	w.driver.config.Log.Debug("watch reset", "reason", reason)
	w.mode, w.revision = kvoncev1.WatchRequest_LIST_AND_FOLLOW, 0
	return nil
}

func (w *watcher) request() *kvoncev1.WatchRequest {
	return &kvoncev1.WatchRequest{Hello: &kvoncev1.Hello{Incarnation: []byte(w.cluster)}, Start: []byte(w.Start),
		End: []byte(w.End), Mode: w.mode, AfterRevision: w.revision, HeartbeatMs: uint32(w.Heartbeat.Milliseconds()),
		KeysOnly: w.KeysOnly}
}

func (w *watcher) interrupted(ctx context.Context) bool {
	return ctx.Err() != nil || w.driver.ctx.Err() != nil
}

// interruption returns the error to report when the client is closed or the context is done. If the
// watch was not connected to a node at that time, connErr is the reason.
func (w *watcher) interruption(ctx context.Context, connErr error) error {
	if w.driver.ctx.Err() != nil {
		return w.fail(codeClosed, "")
	}
	err := w.fail(convert.Code(kvoncev1.Code_CANCELLED), "")
	if connErr != nil {
		err = w.fail(consume.CodeUnavailable, describeWatchFailure(connErr)+w.driver.routeSuffix())
	}
	err.Cause = grace.ContextError(ctx)
	return err
}

func (w *watcher) fail(code Code, message string) *Error {
	return &Error{Op: w.Op, Code: code, Outcome: NotApplied, Message: message}
}
