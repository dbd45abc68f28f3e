package multiplex

import (
	"context"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// stream matches each response on a gRPC stream to the call that is waiting for it.
type stream struct {
	// queue has no buffer, so that nothing accumulates while the server is not reading.
	queue chan *kvoncev1.MultiplexedCall
	done  chan struct{}
	err   error // set before done is closed

	mu      sync.Mutex
	lastTag uint64
	pending map[uint64]chan *kvoncev1.MultiplexedCall
}

func newStream() *stream {
	return &stream{queue: make(chan *kvoncev1.MultiplexedCall), done: make(chan struct{}),
		pending: map[uint64]chan *kvoncev1.MultiplexedCall{}}
}

func (s *stream) call(ctx context.Context, method string, message []byte) (*kvoncev1.MultiplexedCall, error) {
	if err := ctx.Err(); err != nil {
		return nil, status.FromContextError(err).Err()
	}
	tag, response := s.expect()
	defer s.take(tag)
	request, queue := &kvoncev1.MultiplexedCall{Tag: tag, Method: method, Message: message}, s.queue
	for {
		select {
		case queue <- request:
			queue = nil
		case result := <-response:
			return result, nil
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		case <-s.done:
			if len(response) > 0 { // the response arrived just before the stream failed
				return <-response, nil
			}
			return nil, s.err
		}
	}
}

func (s *stream) expect() (uint64, chan *kvoncev1.MultiplexedCall) {
	response := make(chan *kvoncev1.MultiplexedCall, 1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastTag++
	s.pending[s.lastTag] = response
	return s.lastTag, response
}

// take removes a pending call. It returns nil if the caller is no longer waiting.
func (s *stream) take(tag uint64) chan *kvoncev1.MultiplexedCall {
	s.mu.Lock()
	defer s.mu.Unlock()
	response := s.pending[tag]
	delete(s.pending, tag)
	return response
}

func (s *stream) receive(rpc kvoncev1.Multiplex_CallsClient) error {
	for {
		frame, err := rpc.Recv()
		if err != nil {
			return err
		}
		for _, result := range frame.GetCalls() {
			if response := s.take(result.GetTag()); response != nil {
				response <- result
			}
		}
	}
}

// fail completes all pending calls with an error. The error hides the stream's own status code.
// Otherwise a caller could conclude from that code that the server had rejected a call that was in
// fact executed.
func (s *stream) fail(cause error) {
	s.err = status.Errorf(codes.Unavailable, "the stream was closed: %s", status.Convert(cause).Message())
	close(s.done)
}
