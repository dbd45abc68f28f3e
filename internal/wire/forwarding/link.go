package forwarding

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/kvonce/kvonce/internal/wire/protocodec"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var (
	// ErrNotSent means that a request never left this node. After any other error, the leader may
	// have received it.
	ErrNotSent = errors.New("the request was not forwarded")
	// ErrTooLarge means that a request exceeds MaxBytes. It was not sent.
	ErrTooLarge = fmt.Errorf("%w: it is too large", ErrNotSent)
)

// Reply receives the leader's response or an error. It must not block.
type Reply func(*kvoncev1.Response, error)

type request struct {
	message []byte
	reply   Reply
}

func (r request) bytes() int { return len(r.message) }

// Link is the follower's end of one stream. It cannot be reopened after it has failed.
type Link struct {
	ctx   context.Context
	fail  context.CancelCauseFunc
	queue *queue[request]

	mu       sync.Mutex
	lastTag  uint64
	inFlight map[uint64]Reply
}

// NewLink returns a link that queues requests until Run has opened its stream. It fails when ctx is
// done.
func NewLink(ctx context.Context) *Link {
	l := &Link{queue: newQueue[request](), inFlight: map[uint64]Reply{}}
	l.ctx, l.fail = context.WithCancelCause(ctx)
	return l
}

// Failed reports whether the link has ended.
func (l *Link) Failed() bool { return l.ctx.Err() != nil }

// Send queues a request without blocking, and calls reply exactly once. A keepalive overtakes the
// queued requests.
func (l *Link) Send(m *kvoncev1.CallForRequest, reply Reply) {
	size := protocodec.Size(m)
	if size > MaxBytes {
		reply(nil, ErrTooLarge)
		return
	}
	message, err := protocodec.Encode(m, size)
	if err != nil {
		reply(nil, fmt.Errorf("%w: %w", ErrNotSent, err))
	} else if !l.queue.push(request{message, reply}, m.GetRequest().GetTouch() != nil) {
		reply(nil, l.notSent())
	}
}

func (l *Link) notSent() error { return fmt.Errorf("%w: %w", ErrNotSent, context.Cause(l.ctx)) }

// Run opens the stream and uses it until it fails. When Run returns, every request has its reply.
// The stream must end when the context that is passed to the open function is done.
func (l *Link) Run(open func(context.Context) (Stream, error)) {
	var sender sync.WaitGroup
	stream, err := open(l.ctx)
	if err == nil {
		// Wait for the leader to accept the stream, so that a failure to open it leaves no outcome unknown.
		_, err = stream.Recv()
	}
	if err == nil {
		sender.Go(func() { l.send(stream) })
		err = l.receive(stream)
	}
	l.fail(err)
	sender.Wait()
	// The cause is not wrapped: its status code says nothing about what the leader has executed.
	lost := fmt.Errorf("the request was forwarded to the leader, which did not respond: %v", context.Cause(l.ctx))
	for _, reply := range l.inFlight {
		reply(nil, lost)
	}
	for _, r := range l.queue.close() {
		r.reply(nil, l.notSent())
	}
}

func (l *Link) send(stream Stream) {
	for requests := l.queue.next(l.ctx); requests != nil; requests = l.queue.next(l.ctx) {
		if err := stream.Send(l.expect(requests)); err != nil {
			l.fail(err)
		}
	}
}

// expect records the requests as in flight, and returns their frame.
func (l *Link) expect(requests []request) *kvoncev1.CallFrame {
	frame := &kvoncev1.CallFrame{Calls: make([]*kvoncev1.MultiplexedCall, len(requests))}
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, r := range requests {
		l.lastTag++
		l.inFlight[l.lastTag] = r.reply
		frame.Calls[i] = &kvoncev1.MultiplexedCall{Tag: l.lastTag, Message: r.message}
	}
	return frame
}

func (l *Link) receive(stream Stream) error {
	for {
		frame, err := stream.Recv()
		if err != nil {
			return err
		}
		for _, call := range frame.GetCalls() {
			if reply := l.take(call.GetTag()); reply != nil {
				reply(decodeResponse(call))
			}
		}
	}
}

func (l *Link) take(tag uint64) Reply {
	l.mu.Lock()
	defer l.mu.Unlock()
	reply := l.inFlight[tag]
	delete(l.inFlight, tag)
	return reply
}

func decodeResponse(call *kvoncev1.MultiplexedCall) (*kvoncev1.Response, error) {
	if call.GetError() != "" {
		return nil, fmt.Errorf("the leader could not respond to the forwarded request: %s", call.GetError())
	}
	out := &kvoncev1.Response{}
	if err := protocodec.Decode(call.GetMessage(), out); err != nil {
		return nil, fmt.Errorf("cannot decode the leader's response: %w", err)
	}
	return out, nil
}
