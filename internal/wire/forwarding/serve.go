package forwarding

import (
	"context"
	"errors"
	"strings"

	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/internal/wire/protocodec"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// unchargedBytes is the size up to which a queued response is not charged to its user.
const unchargedBytes = 4 << 10

var errSlowReader = errors.New("the follower stopped reading responses")

// Handler executes forwarded requests on the leader.
type Handler interface {
	// Start starts a request without blocking, and calls reply exactly once.
	Start(m *kvoncev1.CallForRequest, reply func(*kvoncev1.Response))
	// Account returns the budget for a caller's unread responses.
	Account(*kvoncev1.Caller) budget.Account
}

type response struct {
	tag     uint64
	message *kvoncev1.Response
	size    int
	err     error
	// release returns the response's memory to its user's budget. It may be nil.
	release func()
}

func (r response) bytes() int { return r.size }

// server is the leader's end of one stream.
type server struct {
	handler Handler
	queue   *queue[response]
	fail    context.CancelCauseFunc
}

// Serve starts the requests of a stream in order, until the stream fails or ctx is done. The caller
// must then end the stream, which a gRPC handler does by returning. No request starts afterwards.
func Serve(ctx context.Context, stream Stream, h Handler) error {
	if err := stream.Send(&kvoncev1.CallFrame{}); err != nil {
		return err
	}
	s := &server{handler: h, queue: newQueue[response]()}
	ctx, s.fail = context.WithCancelCause(ctx)
	defer s.fail(nil)
	// A follower can block both directions, so neither is used by the goroutine that must return.
	frames := make(chan *kvoncev1.CallFrame)
	go s.receive(ctx, stream, frames)
	go s.send(ctx, stream)
	for {
		select {
		case frame := <-frames:
			for _, call := range frame.GetCalls() {
				s.start(call)
			}
		case <-ctx.Done():
			release(s.queue.close()...)
			return context.Cause(ctx)
		}
	}
}

func (s *server) receive(ctx context.Context, stream Stream, frames chan<- *kvoncev1.CallFrame) {
	for {
		frame, err := stream.Recv()
		if err != nil {
			s.fail(err)
			return
		}
		select {
		case frames <- frame:
		case <-ctx.Done():
			return
		}
	}
}

func (s *server) start(call *kvoncev1.MultiplexedCall) {
	tag, m := call.GetTag(), &kvoncev1.CallForRequest{}
	if err := protocodec.Decode(call.GetMessage(), m); err != nil {
		s.queue.push(response{tag: tag, err: err}, false)
		return
	}
	caller := m.GetCaller()
	s.handler.Start(m, func(out *kvoncev1.Response) {
		r := newResponse(tag, out)
		if r.size > unchargedBytes {
			r.release = s.charge(s.handler.Account(caller), int64(r.size))
		}
		if !s.queue.push(r, r.size <= unchargedBytes) { // Small responses overtake large ones.
			release(r)
		}
	})
}

// newResponse drops a result that is too large to send, but keeps its outcome.
func newResponse(tag uint64, out *kvoncev1.Response) response {
	size := protocodec.Size(out)
	if size > MaxBytes {
		out.Result, out.Batch, out.Limit = nil, nil, MaxBytes
		out.Code, out.Message = kvoncev1.Code_ANSWER_GONE, "the response exceeds the maximum message size"
		size = protocodec.Size(out)
	}
	return response{tag: tag, message: out, size: size}
}

// charge counts a response against its user until it is sent. If the budget is exhausted while the
// follower does not read, the stream is closed, as a stalled client's connection would be.
func (s *server) charge(account budget.Account, size int64) (release func()) {
	account.Charge(size)
	end := account.Stall(func() bool { s.fail(errSlowReader); return true })
	return func() { end(); account.Give(size) }
}

func release(responses ...response) {
	for _, r := range responses {
		if r.release != nil {
			r.release()
		}
	}
}

func (s *server) send(ctx context.Context, stream Stream) {
	for responses := s.queue.next(ctx); responses != nil; responses = s.queue.next(ctx) {
		frame := &kvoncev1.CallFrame{Calls: make([]*kvoncev1.MultiplexedCall, len(responses))}
		for i, r := range responses {
			frame.Calls[i] = r.encode()
		}
		if err := stream.Send(frame); err != nil {
			s.fail(err)
		}
		release(responses...)
	}
}

func (r response) encode() *kvoncev1.MultiplexedCall {
	call, err := &kvoncev1.MultiplexedCall{Tag: r.tag}, r.err
	if err == nil {
		call.Message, err = protocodec.Encode(r.message, r.size)
	}
	if err != nil {
		call.Message, call.Error = nil, strings.ToValidUTF8(err.Error(), "?") // invalid UTF-8 would fail the whole frame
	}
	return call
}
