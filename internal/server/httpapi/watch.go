package httpapi

import (
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/kvonce/kvonce/internal/wire/accept"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	watchPath = "/v1/watch"
	// lastEventTimeout is how long a client that is not reading can delay a shutdown.
	lastEventTimeout = 250 * time.Millisecond
)

// errStreamEnded is returned to the node to make it stop a watch after the handler has ended the
// stream.
var errStreamEnded = errors.New("the event stream has ended")

// watch streams changes as server-sent events.
func (a *api) watch(w http.ResponseWriter, r *request) *problem.Details {
	query, p := r.watchQuery()
	if p != nil {
		return p
	}
	out := &budget.Stream{Format: "json", EncodedSize: jsonSize}
	ctx, cancel := context.WithCancel(budget.WithStream(r.Context(), out))
	defer cancel()
	s := &watchStream{node: a.node, request: r, query: query, events: eventStream{w: w, out: out}, running: a.running}
	s.events.abort = func() { cancel(); s.events.interrupt() }
	defer context.AfterFunc(a.running, func() { s.abortUnlessDone(ctx) })()
	p = s.report(ctx, a.admitWatch(ctx, s))
	if a.running.Err() != nil && s.events.started {
		// This bounds the server's write of the end of the response, and fails only on a closed connection.
		_ = s.events.setDeadline(time.Now().Add(lastEventTimeout))
	}
	return p
}

func (a *api) admitWatch(ctx context.Context, s *watchStream) *problem.Details {
	slots := a.pools.HTTPWatches.For(s.request.user)
	if !slots.Take(1) {
		return reject(kvoncev1.Code_BUSY, "too many HTTP watches for this user (at most %d); retry later or on another node",
			a.pools.HTTPWatches.Stats().Limit)
	}
	defer slots.Give(1)
	for {
		p := s.run(ctx)
		if p == nil || p.Status != http.StatusGone || !s.query.reset || s.events.unfinished {
			return p
		}
		s.query.startWithListing()
	}
}

// watchStream converts the frames of a watch to events.
type watchStream struct {
	node    Node
	request *request
	query   *watchQuery
	events  eventStream
	// running is cancelled when the server shuts down.
	running context.Context
	// clusterID is reset to nil by the run method, and set when the first frame arrives.
	clusterID []byte
	// hasChanges reports that the unfinished event has at least one change.
	hasChanges bool
}

// abortUnlessDone gives the node a moment to send its progress during a shutdown.
func (s *watchStream) abortUnlessDone(ctx context.Context) {
	select {
	case <-ctx.Done():
	case <-time.After(lastEventTimeout):
		s.events.abort()
	}
}

// run serves the query until the stream ends, and returns the failure that the client should see.
func (s *watchStream) run(ctx context.Context) (p *problem.Details) {
	s.clusterID = nil
	watching, stop := context.WithCancel(ctx) // A shutdown ends the watch before it ends the writes.
	defer stop()
	defer context.AfterFunc(s.running, stop)()
	// The callback stores failures in p. Any other error means that the client has disconnected or
	// the server is shutting down.
	_ = s.node.Watch(watching, s.query.request, func(frame *kvoncev1.WatchResponse) error {
		if p = s.check(frame); p != nil {
			return errStreamEnded
		}
		return s.relay(ctx, frame)
	})
	if p == nil && !s.events.started {
		return reject(kvoncev1.Code_SHUTTING_DOWN, "the node is shutting down")
	}
	return p
}

// check returns the error with which a frame ends the watch, or nil if the watch continues.
func (s *watchStream) check(frame *kvoncev1.WatchResponse) *problem.Details {
	resuming := s.query.clusterID != nil && s.clusterID == nil
	switch failure := frame.GetError(); {
	case s.request.TLS == nil && s.node.RequiresTLS():
		return badRequest("the cluster now requires TLS; use https://")
	// The handler has validated the rest of the request, so INVALID_ARGUMENT means that the
	// revision is in the future.
	case resuming && failure.GetCode() == kvoncev1.Code_INVALID_ARGUMENT,
		resuming && failure == nil && !bytes.Equal(frame.GetIncarnation(), s.query.clusterID):
		return reject(kvoncev1.Code_HISTORY_GONE,
			"Last-Event-ID is from another cluster, or from before a restore; list the keys again")
	case failure != nil:
		p := problemOf(failure)
		p.Outcome = problem.NotApplied // a read has no effect
		return p
	}
	return nil
}

func (s *watchStream) relay(ctx context.Context, frame *kvoncev1.WatchResponse) error {
	revision := frame.GetRevision()
	switch {
	case s.query.finished:
		s.events.decline()
		return errStreamEnded
	case s.request.Method == http.MethodHead:
		s.events.start()
		return errStreamEnded
	case s.clusterID == nil:
		s.clusterID = bytes.Clone(frame.GetIncarnation()) // the node reuses the memory of frames
		data := kvjson.Object{"cluster_id": hex.EncodeToString(s.clusterID), "revision": revision}
		if s.query.lists() {
			return s.events.send(ctx, "reset", listingID, data)
		}
		return s.events.send(ctx, "start", resumeID(s.clusterID, revision), data)
	case frame.GetListing():
		data := kvjson.Object{"events": objects(frame.GetEvents(), kvjson.Event), "revision": revision, "more": frame.GetPartial()}
		if frame.GetPartial() {
			return s.events.send(ctx, "listing", "", data)
		}
		return s.events.send(ctx, "listing", resumeID(s.clusterID, revision), data)
	case len(frame.GetEvents()) == 0 && !frame.GetPartial() && !s.events.unfinished:
		return s.events.send(ctx, "heartbeat", resumeID(s.clusterID, revision), kvjson.Object{"revision": revision})
	}
	return s.relayChanges(ctx, frame)
}

// relayChanges writes each frame as one data line. A revision that spans several frames therefore
// arrives as one event, although the node never buffers the whole revision for this client.
func (s *watchStream) relayChanges(ctx context.Context, frame *kvoncev1.WatchResponse) error {
	changes, err := s.encodeChanges(frame)
	if err != nil {
		return err
	}
	var start []byte
	if !s.events.unfinished {
		start, s.hasChanges = []byte(`{"events":[`), false
	}
	if len(changes) > 0 {
		if s.hasChanges {
			start = append(start, ',')
		}
		s.hasChanges = true
	}
	if frame.GetPartial() {
		return s.events.sendPart(ctx, "changes", start, changes)
	}
	end := fmt.Appendf(nil, `],"revision":%d}`, frame.GetRevision())
	return s.events.sendLast(ctx, "changes", resumeID(s.clusterID, frame.GetRevision()), start, changes, end)
}

// encodeChanges returns a frame's events in JSON, separated by commas.
func (s *watchStream) encodeChanges(frame *kvoncev1.WatchResponse) ([]byte, error) {
	encode := func() ([]byte, error) {
		if len(frame.GetEvents()) == 0 {
			return nil, nil
		}
		list, err := json.Marshal(objects(frame.GetEvents(), kvjson.Event))
		if err != nil {
			return nil, err
		}
		return list[1 : len(list)-1], nil // without the brackets
	}
	if shared := s.events.out.Shared; shared != nil {
		return shared.Bytes(encode)
	}
	return encode()
}

// report sends a failure as an event. If the failure should be sent as an HTTP error status
// instead, report returns it.
func (s *watchStream) report(ctx context.Context, p *problem.Details) *problem.Details {
	// If an event is partly written, sending another event would make it look complete. In that
	// case, the client gets the failure when it reconnects.
	if p == nil || s.events.unfinished {
		return nil
	}
	// An EventSource never reconnects after an error status, so it gets temporary failures as
	// events.
	temporary := p.Status == http.StatusServiceUnavailable || p.Status == http.StatusGatewayTimeout
	eventSource := accept.Type(s.request.Header.Values("Accept"), jsonText, eventStreamType) == eventStreamType
	if !s.events.started && (!temporary || !eventSource) {
		return p
	}
	p.Title = http.StatusText(p.Status)
	_ = s.events.send(ctx, "failure", "", p) // fails only if the client has disconnected
	return nil
}
