package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/internal/wire/budget"
)

const (
	eventStreamType = "text/event-stream"
	// stallTimeout is how long a client may take to accept one write.
	stallTimeout = 30 * time.Second
	// reconnectMs is how long an EventSource waits before it reconnects.
	reconnectMs = 1000
)

// eventStream writes server-sent events. The event data is JSON without line breaks, so keys and
// values cannot inject event fields.
type eventStream struct {
	w   http.ResponseWriter
	out *budget.Stream
	// abort cancels the stream's context and calls the interrupt method.
	abort   func()
	written atomic.Int64 // number of pieces
	// started reports that the HTTP status has been sent.
	started bool
	// unfinished is true while an event is partly written. Clients discard that event if the stream
	// ends before it is complete.
	unfinished bool
}

func (s *eventStream) start() {
	s.started = true
	s.w.Header().Set("Content-Type", eventStreamType)
	s.w.Header().Set("Cache-Control", "no-cache, no-transform")
	s.w.Header().Set("X-Accel-Buffering", "no") // disables response buffering in nginx
	// The stream's deadlines must not affect a later request on this connection.
	s.w.Header().Set("Connection", "close")
	s.w.WriteHeader(http.StatusOK)
}

// decline responds with the status that stops an EventSource from reconnecting.
func (s *eventStream) decline() {
	s.started = true
	s.w.WriteHeader(http.StatusNoContent)
}

// send writes a complete event. If id is empty, the client keeps its last event ID.
func (s *eventStream) send(ctx context.Context, name, id string, data any) error {
	text, err := json.Marshal(data)
	if err != nil {
		return err
	}
	return s.sendLast(ctx, name, id, text)
}

// sendPart writes the concatenated data as a line of an event's data. Clients join the lines.
func (s *eventStream) sendPart(ctx context.Context, name string, data ...[]byte) error {
	start := s.lineStart(name)
	s.unfinished = true
	return s.write(ctx, start, data, []byte("\n"))
}

// sendLast writes the last line of an event's data, and ends the event.
func (s *eventStream) sendLast(ctx context.Context, name, id string, data ...[]byte) error {
	start, end := s.lineStart(name), []byte("\n")
	if id != "" {
		end = fmt.Appendf(end, "id: %s\n", id)
	}
	s.unfinished = false
	return s.write(ctx, start, data, append(end, '\n'))
}

// lineStart returns what precedes a line's data.
func (s *eventStream) lineStart(name string) (b []byte) {
	if !s.started {
		s.start()
		b = fmt.Appendf(b, "retry: %d\n", reconnectMs)
	}
	if !s.unfinished {
		b = fmt.Appendf(b, "event: %s\n", name)
	}
	return append(b, "data: "...)
}

// write writes its arguments in order. It does not copy large data, which other streams may share.
func (s *eventStream) write(ctx context.Context, start []byte, data [][]byte, end []byte) error {
	defer s.out.Sending(s.written.Load, s.abort)()
	var pieces [][]byte
	for _, b := range data {
		if len(b) < smallBodyBytes {
			start = append(start, b...)
		} else {
			pieces, start = append(pieces, start, b), nil
		}
	}
	for _, b := range append(pieces, append(start, end...)) {
		for piece := range slices.Chunk(b, writePieceBytes) {
			if err := s.writePiece(ctx, piece); err != nil {
				return err
			}
		}
	}
	return http.NewResponseController(s.w).Flush()
}

func (s *eventStream) writePiece(ctx context.Context, b []byte) error {
	if err := s.setDeadline(time.Now().Add(stallTimeout)); err != nil {
		return err
	}
	// The new deadline may have overwritten the deadline that the interrupt method set.
	if err := ctx.Err(); err != nil {
		return err
	}
	defer s.written.Add(1)
	_, err := s.w.Write(b)
	return err
}

// interrupt makes a blocked write fail. Any goroutine may call it.
func (s *eventStream) interrupt() { _ = s.setDeadline(time.Now()) } // fails only if the connection is closed

func (s *eventStream) setDeadline(t time.Time) error {
	if err := http.NewResponseController(s.w).SetWriteDeadline(t); !errors.Is(err, http.ErrNotSupported) {
		return err
	}
	return nil
}
