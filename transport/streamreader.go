package transport

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/internal/wire/protocodec"
)

var errTooManyParts = status.Errorf(codes.ResourceExhausted, "the request has more than %d nested messages and strings; split it", maxParts)

// rawStream exposes gRPC's two-step read, so that memory can be reserved after reading a message's
// header and before reading its body. By default, gRPC buffers whole messages on all streams at
// once, with no timeout.
type rawStream interface {
	ReadMessageHeader([]byte) error
	Read(n int) (mem.BufferSlice, error)
	WriteStatus(*status.Status) error
}

// streamReader receives a stream's messages within the memory budget. It must be used by only one
// goroutine.
type streamReader struct {
	ctx    context.Context
	stream rawStream
	conn   *clientConn
	limits *limits
	header [5]byte             // compression flag and message length
	last   *messageReservation // memory of the last message received
	parts  int64               // parts reserved for the last decoded request
	timer  *time.Timer         // closes the stream on timeout; nil until first used
	// requests and responses are the caller's shares of the node's memory.
	requests, responses budget.Account
}

func (s *Server) newStreamReader(ctx context.Context, receive func(any) error) *streamReader {
	user := s.pools.UserOf(CredentialsOf(ctx))
	return &streamReader{ctx: ctx, stream: s.rawStreamOf(ctx, receive), conn: connOf(ctx), limits: &s.limits,
		requests: s.pools.RequestBytes.For(user), responses: s.pools.ResponseBytes.For(user)}
}

func connOf(ctx context.Context) *clientConn {
	p, _ := peer.FromContext(ctx)
	return p.Addr.(clientAddr).conn
}

func readerOf(ctx context.Context) *streamReader { return ctx.Value(readerKey{}).(*streamReader) }

// close releases the reader's reference to the last message. The message's memory is freed once all
// requests in the message have completed.
func (in *streamReader) close() {
	reservation{in.last, in.parts}.release()
	in.last, in.parts = nil, 0
}

// receiveUnary receives the single request message of a unary call.
func (in *streamReader) receiveUnary(m any) error {
	in.setTimeout(in.limits.frameTimeout)
	defer in.clearTimeout()
	err := in.receive(m)
	if errors.Is(err, io.EOF) {
		return status.Error(codes.Internal, "the call has no request message")
	}
	return err
}

// receive receives the next message, or returns io.EOF after the last one. It first releases the
// reader's reference to the previous message.
func (in *streamReader) receive(m any) error {
	in.close()
	header := in.header[:]
	if err := in.stream.ReadMessageHeader(header); err != nil {
		return in.failed(err)
	}
	size := binary.BigEndian.Uint32(header[1:])
	switch {
	case header[0] != 0:
		return status.Error(codes.Unimplemented, "messages must not be compressed")
	case size > MaxMessageBytes:
		return status.Errorf(codes.ResourceExhausted, "a message of %d bytes exceeds the limit of %d bytes", size, MaxMessageBytes)
	}
	in.clearTimeout()
	h, err := in.conn.reserve(in.ctx, in.requests, int64(size), in.limits.stallTimeout)
	if err != nil {
		return status.FromContextError(err).Err()
	}
	in.last = h
	data, err := in.readBody(int(size))
	if err != nil {
		return in.failed(err)
	}
	b := data.Materialize()
	data.Free()
	if f, ok := m.(*frame); ok {
		return decodeError(f.open(b))
	}
	message := m.(proto.Message) // all services use protobuf messages
	return in.decode(b, protocodec.ShapeOf(message), message)
}

func (in *streamReader) readBody(size int) (mem.BufferSlice, error) {
	in.setTimeout(in.limits.frameTimeout + time.Duration(size)*time.Second/minClientRate)
	defer in.clearTimeout()
	if size > windowBytes {
		defer in.requests.Stall(in.conn.evictIfIdle(&in.conn.received))()
	}
	return in.stream.Read(size)
}

// decode reserves memory for a message and decodes it. Call takeReservation or close afterwards.
func (in *streamReader) decode(b []byte, shape *protocodec.Shape, m proto.Message) error {
	parts, err := shape.Parts(b)
	switch {
	case err != nil:
		return decodeError(err)
	case parts > maxParts:
		return errTooManyParts
	case parts > fewParts:
		if err := in.conn.budget.parts.Acquire(in.ctx, int64(parts)); err != nil {
			return status.FromContextError(err).Err()
		}
		in.parts = int64(parts)
	}
	return decodeError(protocodec.Decode(b, m))
}

// takeReservation transfers the memory reservation of the last request to the request's handler,
// which may outlive the stream.
func (in *streamReader) takeReservation() reservation {
	l := reservation{in.last, in.parts}
	in.last.retain()
	in.parts = 0
	return l
}

func decodeError(err error) error {
	if err != nil {
		return status.Errorf(codes.Internal, "cannot decode the message: %v", err)
	}
	return nil
}

func (in *streamReader) failed(err error) error {
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return status.Error(codes.Internal, "the message is truncated")
	}
	return err
}

// setTimeout ends the stream unless clearTimeout is called in time.
func (in *streamReader) setTimeout(d time.Duration) {
	if in.timer != nil {
		in.timer.Reset(d)
		return
	}
	in.timer = time.AfterFunc(d, func() {
		// WriteStatus fails if the client has disconnected.
		_ = in.stream.WriteStatus(status.New(codes.DeadlineExceeded, "timed out waiting for the rest of the message"))
	})
}

func (in *streamReader) clearTimeout() {
	if in.timer != nil {
		in.timer.Stop()
	}
}
