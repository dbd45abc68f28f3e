package transport

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var (
	errSecondHello = status.Error(codes.InvalidArgument, "a hello is allowed only in the first frame of a stream")
	errSlowReader  = status.Error(codes.ResourceExhausted, "session closed: the client stopped reading responses")
)

// session serves one client stream with three goroutines. The receiver reads frames and starts
// requests. The sender sends the responses in the queue. gRPC's handler goroutine only waits for
// the session to end. The handler must not read or send, because a client can block both
// indefinitely, and a server stream can be closed only by returning from the handler.
type session struct {
	server *Server
	stream kvoncev1.KV_SessionServer
	in     *streamReader
	out    *responseQueue
	// greeting passes the Welcome message from the receiver goroutine to the handler goroutine.
	greeting chan *kvoncev1.Welcome
	// finishing is set when no more requests will be executed. The session ends once all responses
	// are sent.
	finishing atomic.Bool

	once sync.Once
	done chan struct{}
	err  error // set before the done channel is closed
}

func newSession(s *Server, stream kvoncev1.KV_SessionServer) *session {
	ss := &session{
		server:   s,
		stream:   stream,
		in:       readerOf(stream.Context()),
		out:      newResponseQueue(s.limits, &connOf(stream.Context()).budget.backlog),
		greeting: make(chan *kvoncev1.Welcome, 1),
		done:     make(chan struct{}),
	}
	ss.out.node = ss.in.responses // Queued responses count against the caller's share of the node's memory.
	ss.out.stall = ss.allowEviction
	return ss
}

// allowEviction is called while the queued responses wait for the client to read. Until end is
// called, a node that runs out of memory may disconnect the client, unless its connection keeps
// accepting data.
func (ss *session) allowEviction() (end func()) {
	conn := ss.in.conn
	return ss.out.node.Stall(conn.evictIfIdle(&conn.sent))
}

// run serves the stream until it ends and returns its status.
func (ss *session) run() error {
	defer ss.end(nil)
	ss.server.streams.Go(ss.receive)
	if ok, err := ss.welcome(); !ok {
		return err
	}
	ss.server.streams.Go(ss.send)
	return ss.wait()
}

// welcome sends the Welcome message and reports whether the session should continue.
func (ss *session) welcome() (bool, error) {
	limit := ss.server.limits.helloTimeout
	timer := time.NewTimer(limit)
	defer timer.Stop()
	var w *kvoncev1.Welcome
	select {
	case w = <-ss.greeting:
	case <-timer.C:
		w = rejectHello(fmt.Sprintf("hello: not received within %v", limit))
	case <-ss.done:
		return false, ss.err
	case <-ss.stream.Context().Done():
		return false, status.FromContextError(ss.stream.Context().Err()).Err()
	}
	if err := ss.stream.Send(&kvoncev1.SessionResponse{Welcome: w}); err != nil {
		return false, err
	}
	return w.GetCode() == kvoncev1.Code_OK, nil
}

// wait blocks until the session ends, and returns the stream's status.
func (ss *session) wait() error {
	draining := ss.server.draining.Done()
	for {
		select {
		case <-draining:
			draining = nil
			ss.finish()
		case <-ss.done:
			return ss.err
		case <-ss.stream.Context().Done():
			return status.FromContextError(ss.stream.Context().Err()).Err()
		}
	}
}

// end ends the session with the given status. Only the first call has an effect.
func (ss *session) end(err error) {
	ss.once.Do(func() {
		ss.err = err
		close(ss.done)
		ss.out.close()
	})
}

// finish ends the session once all outstanding responses have been sent.
func (ss *session) finish() {
	ss.finishing.Store(true)
	signal(ss.out.ready)
}

// receive reads frames until the client closes its side of the stream or the session ends.
func (ss *session) receive() {
	defer ss.in.close()
	first := &frame{}
	err := ss.stream.RecvMsg(first)
	if errors.Is(err, io.EOF) {
		ss.end(nil) // the client closed the stream without a hello
		return
	}
	if err != nil {
		ss.end(err)
		return
	}
	caller, w := ss.greetFirst(first)
	// At its connection limit, a node accepts a few spare connections, so that operators can still
	// act.
	if conn := ss.in.conn; conn.Spare() && !ss.server.fromOperator(caller, nil) {
		conn.Reject()
		ss.end(errConnectionsFull) // After a Welcome message, the client would reconnect without backing off.
		return
	}
	ss.greeting <- w
	if w.GetCode() != kvoncev1.Code_OK {
		return
	}
	if err := ss.serve(caller, first); errors.Is(err, io.EOF) {
		ss.finish()
	} else {
		ss.end(err)
	}
}

func (ss *session) greetFirst(f *frame) (Caller, *kvoncev1.Welcome) {
	if f.hello == nil {
		return Caller{}, rejectHello("hello: missing in the first frame")
	}
	return ss.server.greet(ss.stream.Context(), f.hello)
}

// serve starts the requests in f and in all following frames.
func (ss *session) serve(caller Caller, f *frame) error {
	for {
		for r := range f.requests() {
			if err := ss.startRequest(caller, r); err != nil {
				return err
			}
		}
		*f = frame{} // free the buffer before blocking on the next frame
		if err := ss.stream.RecvMsg(f); err != nil {
			return err
		}
		if f.hello != nil {
			return errSecondHello
		}
	}
}

func (ss *session) startRequest(caller Caller, encoded []byte) error {
	tag := tagOf(encoded)
	if err := ss.admit(tag); err != nil {
		return err
	}
	r := &kvoncev1.Request{}
	err := ss.in.decode(encoded, requestShape, r)
	reserved := ss.in.takeReservation()
	reply := func(resp *kvoncev1.Response) {
		reserved.release()
		if err := ss.out.respond(tag, resp); err != nil {
			ss.end(err)
		}
	}
	// Reject an invalid request with a response. If the stream were closed instead, the client
	// would resend the request.
	switch status.Code(err) {
	case codes.OK:
		ss.server.startOn(ss.in.conn.Conn, caller, r, reply)
	case codes.ResourceExhausted:
		ss.server.pools.InvalidRequests.Add(1)
		reply(reject(kvoncev1.Code_REQUEST_TOO_LARGE, status.Convert(err).Message()))
	case codes.Internal:
		ss.server.pools.InvalidRequests.Add(1)
		reply(reject(kvoncev1.Code_INVALID_ARGUMENT, status.Convert(err).Message()))
	default:
		reserved.release()
		return err
	}
	return nil
}

// admit blocks until the queue has capacity for another request. The session does not read in the
// meantime, which applies backpressure to the client.
func (ss *session) admit(tag uint64) error {
	for {
		err := ss.out.admit(tag)
		if !errors.Is(err, errQueueFull) {
			return err
		}
		select {
		case <-ss.out.freed:
		case <-ss.done:
			return errQueueClosed
		}
	}
}

// send sends the responses in the queue, in as few frames as the limits allow, until the session
// ends.
func (ss *session) send() {
	watch := newStallWatch(ss.server.limits.stallTimeout, ss.stalled)
	defer watch.stop()
	var batch []sizedResponse
	for {
		select {
		case <-ss.done:
			return
		case <-ss.out.ready:
		}
		batch = ss.out.take(batch)
		if err := ss.sendAll(batch, watch); err != nil {
			ss.end(err)
			return
		}
		if ss.finishing.Load() && ss.out.idle() {
			ss.end(nil)
			return
		}
	}
}

func (ss *session) sendAll(batch []sizedResponse, watch *stallWatch) error {
	for len(batch) > 0 {
		var responses []sizedResponse
		responses, batch = splitFrame(batch, ss.server.limits.frameBytes)
		frame := &kvoncev1.SessionResponse{Responses: make([]*kvoncev1.Response, len(responses))}
		for i, a := range responses {
			frame.Responses[i] = a.response
		}
		watch.start()
		err := ss.stream.Send(frame)
		watch.stop()
		if err != nil {
			return err
		}
		ss.out.sent(responses)
		clear(responses)
	}
	return nil
}

// stalled is called when sending a frame has taken too long. If the queue is full, which means
// that the client cannot send more requests, the method ends the session. It reports whether it
// ended the session. A slow client is tolerated while its queue has capacity, and keepalive
// detects a dead client.
func (ss *session) stalled() bool {
	if !ss.out.full() {
		return false
	}
	ss.end(errSlowReader)
	return true
}
