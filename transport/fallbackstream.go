package transport

import (
	"context"
	"encoding/binary"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
)

const fallbackWarning = "with this grpc-go version, requests count toward memory limits only once fully received; " +
	"build with the version in kvonce's go.mod"

// rawStreamOf returns the stream of a call. The methods of rawStream are not part of grpc-go's
// public API, and a program that imports this package may use a grpc-go version that lacks them.
func (s *Server) rawStreamOf(ctx context.Context, receive func(any) error) rawStream {
	if w, ok := s.streamOf(ctx).(rawStream); ok {
		return w
	}
	s.warnFallback.Do(func() { s.log.Warn(fallbackWarning, "grpc", grpc.Version) })
	return &fallbackStream{receive: receive, conn: connOf(ctx)}
}

// fallbackStream implements rawStream with grpc-go's public API, which delivers only complete
// messages. As a result, each stream can exceed its connection's memory limit by one message, and a
// partial message on an established stream never times out.
type fallbackStream struct {
	receive func(any) error
	conn    io.Closer
	message undecoded
}

// undecoded is a message that the codec leaves encoded, so that streamReader can check it before
// decoding.
type undecoded []byte

// ReadMessageHeader receives the next message and reconstructs its header.
func (w *fallbackStream) ReadMessageHeader(header []byte) error {
	if err := w.receive(&w.message); err != nil {
		return err
	}
	header[0] = 0 // not compressed
	binary.BigEndian.PutUint32(header[1:], uint32(len(w.message)))
	return nil
}

// Read returns the message whose header was read last.
func (w *fallbackStream) Read(int) (mem.BufferSlice, error) {
	data := mem.BufferSlice{mem.SliceBuffer(w.message)}
	w.message = nil
	return data, nil
}

// WriteStatus closes the connection, because the public API cannot interrupt a blocked receive.
func (w *fallbackStream) WriteStatus(*status.Status) error { return w.conn.Close() }

// Unmarshal implements encoding.CodecV2.
func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	if m, ok := v.(*undecoded); ok {
		*m = data.Materialize()
		return nil
	}
	return c.CodecV2.Unmarshal(data, v)
}
