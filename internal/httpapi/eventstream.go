package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"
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
	w http.ResponseWriter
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

// sendPart writes a line of an event's data. Clients join the lines.
func (s *eventStream) sendPart(ctx context.Context, name string, data []byte) error {
	lines := s.lines(name, data)
	s.unfinished = true
	return s.write(ctx, lines)
}

// sendLast writes the last line of an event's data, and ends the event.
func (s *eventStream) sendLast(ctx context.Context, name, id string, data []byte) error {
	lines := s.lines(name, data)
	if id != "" {
		lines = fmt.Appendf(lines, "id: %s\n", id)
	}
	s.unfinished = false
	return s.write(ctx, append(lines, '\n'))
}

func (s *eventStream) lines(name string, data []byte) (lines []byte) {
	if !s.started {
		s.start()
		lines = fmt.Appendf(lines, "retry: %d\n", reconnectMs)
	}
	if !s.unfinished {
		lines = fmt.Appendf(lines, "event: %s\n", name)
	}
	return append(append(append(lines, "data: "...), data...), '\n')
}

func (s *eventStream) write(ctx context.Context, b []byte) error {
	if err := s.setDeadline(time.Now().Add(stallTimeout)); err != nil {
		return err
	}
	// The new deadline may have overwritten the deadline that the interrupt method set.
	if err := ctx.Err(); err != nil {
		return err
	}
	if _, err := s.w.Write(b); err != nil {
		return err
	}
	return http.NewResponseController(s.w).Flush()
}

// interrupt makes a blocked write fail. Any goroutine may call it.
func (s *eventStream) interrupt() { _ = s.setDeadline(time.Now()) } // fails only if the connection is closed

func (s *eventStream) setDeadline(t time.Time) error {
	if err := http.NewResponseController(s.w).SetWriteDeadline(t); !errors.Is(err, http.ErrNotSupported) {
		return err
	}
	return nil
}
