package transport

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// wire is a stream as gRPC reads it. By itself gRPC lets the client send a message whole as soon as its length is known, on all streams at once,
// and waits for the rest for ever. So messages are read here, in the same two steps, and the second has to wait for room.
type wire interface {
	ReadMessageHeader([]byte) error
	Read(n int) (mem.BufferSlice, error)
	WriteStatus(*status.Status) error
}

// intake receives the messages of one stream. One goroutine uses it.
type intake struct {
	ctx    context.Context
	stream wire
	conn   *clientConn
	limits *limits
	header [5]byte     // whether a message is compressed, and its length
	last   *hold       // of the message that was received last
	timer  *time.Timer // ends the stream; nil before its first use
}

func (s *Server) newIntake(ctx context.Context) *intake {
	p, _ := peer.FromContext(ctx)
	return &intake{ctx: ctx, stream: grpc.ServerTransportStreamFromContext(ctx).(wire), conn: p.Addr.(clientAddr).conn, limits: &s.limits}
}

func intakeOf(ctx context.Context) *intake { return ctx.Value(intakeKey{}).(*intake) }

// close gives back the room of the last message, once its requests are answered.
func (in *intake) close() {
	in.last.done()
	in.last = nil
}

// receiveOnly receives the message of a call that has one.
func (in *intake) receiveOnly(m any) error {
	in.within(in.limits.frameTimeout)
	defer in.anyTime()
	err := in.receive(m)
	if errors.Is(err, io.EOF) {
		return status.Error(codes.Internal, "the call has no message")
	}
	return err
}

// receive receives the next message, or returns io.EOF after the last one. The message before counts as handed on.
func (in *intake) receive(m any) error {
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
		return status.Errorf(codes.ResourceExhausted, "a message of %d bytes is larger than %d", size, MaxMessageBytes)
	}
	in.anyTime()
	h, err := in.conn.admit(in.ctx, int64(size), in.limits.stallTimeout)
	if err != nil {
		return status.FromContextError(err).Err()
	}
	in.last = h
	in.within(in.limits.frameTimeout + time.Duration(size)*time.Second/slowestClient)
	defer in.anyTime()
	data, err := in.stream.Read(int(size))
	if err != nil {
		return in.failed(err)
	}
	defer data.Free()
	if err := encoding.GetCodecV2(proto.Name).Unmarshal(data, m); err != nil {
		return status.Errorf(codes.Internal, "the message can't be read: %v", err)
	}
	return nil
}

func (in *intake) failed(err error) error {
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return status.Error(codes.Internal, "the message ends too early")
	}
	return err
}

// within ends the stream unless anyTime is called in time.
func (in *intake) within(d time.Duration) {
	if in.timer != nil {
		in.timer.Reset(d)
		return
	}
	in.timer = time.AfterFunc(d, func() {
		_ = in.stream.WriteStatus(status.New(codes.DeadlineExceeded, "a message was begun and not sent to its end")) // fails when the client is gone
	})
}

func (in *intake) anyTime() {
	if in.timer != nil {
		in.timer.Stop()
	}
}
