package multiplex

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/internal/wire/protocodec"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// reopenInterval limits how often Conn tries to open a stream after a failure.
const reopenInterval = time.Second

// Conn is a client connection whose unary calls share one stream. Until the server accepts the
// stream, Conn sends ordinary unary calls instead.
// Closing the underlying connection closes the stream.
type Conn struct {
	grpc.ClientConnInterface
	options []grpc.CallOption

	mu       sync.Mutex
	stream   *stream // nil unless the server has accepted the stream
	running  bool
	lastOpen time.Time
}

// New wraps a connection. The given options apply to every unary call, and any per-call options are
// ignored.
func New(conn grpc.ClientConnInterface, options ...grpc.CallOption) *Conn {
	return &Conn{ClientConnInterface: conn, options: options}
}

// Invoke implements grpc.ClientConnInterface.
func (c *Conn) Invoke(ctx context.Context, method string, request, response any, _ ...grpc.CallOption) error {
	s, size := c.current(), protocodec.Size(request.(proto.Message))
	if s == nil || size > maxRequestBytes {
		return c.ClientConnInterface.Invoke(ctx, method, request, response, c.options...)
	}
	message, err := protocodec.Encode(request.(proto.Message), size)
	if err != nil {
		return status.Errorf(codes.Internal, "cannot encode the request: %v", err)
	}
	result, err := s.call(ctx, method, message)
	switch {
	case err != nil:
		return err
	case result.GetCode() != uint32(codes.OK):
		return status.Error(codes.Code(result.GetCode()), result.GetError())
	}
	return protocodec.Decode(result.GetMessage(), response.(proto.Message))
}

// current returns the open stream. If no stream is open, current starts opening one for later
// calls.
func (c *Conn) current() *stream {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.running && time.Since(c.lastOpen) >= reopenInterval {
		c.running, c.lastOpen = true, time.Now()
		go c.run()
	}
	return c.stream
}

func (c *Conn) set(s *stream) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stream, c.running = s, s != nil
}

// run opens a stream and receives responses until the stream fails.
func (c *Conn) run() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	rpc, err := kvoncev1.NewMultiplexClient(c.ClientConnInterface).Calls(ctx, c.options...)
	if err == nil {
		_, err = rpc.Recv()
	}
	if err != nil {
		c.set(nil)
		return
	}
	s := newStream()
	// A send error closes the stream, and Recv then reports the failure.
	go func() { _ = sendFrames(s.queue, s.done, rpc.Send) }()
	c.set(s)
	err = s.receive(rpc)
	c.set(nil)
	s.fail(err)
}
