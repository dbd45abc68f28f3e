package transport

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// WatchServer is an optional Backend interface that serves watches.
type WatchServer interface {
	// Watch calls the send function with each frame until the watch ends, and returns promptly when
	// the context is cancelled. It reports its own failures in a final frame, and returns an error
	// only if the send function fails or the context is done. The send function must not retain a
	// frame.
	Watch(ctx context.Context, r *kvoncev1.WatchRequest, send func(*kvoncev1.WatchResponse) error) error
}

var errStalledWatch = status.Error(codes.ResourceExhausted, "watch closed: the client stopped reading")

// Watch implements the KV service.
func (k kvService) Watch(r *kvoncev1.WatchRequest, stream grpc.ServerStreamingServer[kvoncev1.WatchResponse]) error {
	backend, ok := k.server.backend.(WatchServer)
	if !ok {
		return k.UnimplementedKVServer.Watch(r, stream)
	}
	ctx := stream.Context()
	_, welcome := k.server.greet(ctx, r.GetHello())
	if err := stream.Send(&kvoncev1.WatchResponse{Welcome: welcome}); err != nil || welcome.GetCode() != kvoncev1.Code_OK {
		return err
	}
	readerOf(ctx).close() // Release the request's memory now, because a watch can last for months.
	w := &watchSender{stream: stream, out: budget.Stream{Format: "protobuf"}, limit: k.server.limits.stallTimeout}
	err := backend.Watch(budget.WithStream(ctx, &w.out), r, w.send)
	switch {
	case ctx.Err() == nil || errors.Is(err, errStalledWatch):
		return err
	case k.server.isDraining():
		return status.Error(codes.Unavailable, "the node is shutting down")
	}
	return status.FromContextError(ctx.Err()).Err()
}

// watchSender passes one frame at a time to gRPC, and waits until gRPC has written it. A stalled
// watch therefore holds only the frame that it is charged for, and SendMsg, which cannot be
// interrupted, never blocks.
type watchSender struct {
	stream grpc.ServerStream
	out    budget.Stream
	limit  time.Duration
}

func (w *watchSender) send(frame *kvoncev1.WatchResponse) error {
	ctx := w.stream.Context()
	if err := checkTLSPolicy(ctx); err != nil {
		return err
	}
	m, err := w.encode(frame)
	if err != nil {
		return err
	}
	if err := w.stream.SendMsg(m); err != nil {
		return err
	}
	conn := connOf(ctx)
	// The traffic of other streams counts as progress, because an eviction would end them too.
	progress := func() int64 { return conn.sent.Load()/minProgressBytes - m.unwritten.Load() }
	defer w.out.Sending(progress, func() { conn.evict() })()
	timeout := time.NewTimer(w.limit)
	defer timeout.Stop()
	select {
	case <-m.written:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-timeout.C:
		// gRPC keeps the frame even after the stream's end, until the client reads or disconnects.
		m.onRelease(chargeUntilSent(w.out.Account, len(m.bytes), conn.evict))
		return errStalledWatch
	}
}

// smallFrameBytes is the minimum capacity of a frame's buffer. gRPC does not report when it has
// written a buffer of 1 KiB or less.
const smallFrameBytes = 2 << 10

var smallFrames = sync.Pool{New: func() any { return new([smallFrameBytes]byte) }}

func (w *watchSender) encode(frame *kvoncev1.WatchResponse) (*encodedFrame, error) {
	m := &encodedFrame{written: make(chan struct{})}
	var err error
	switch size := frame.SizeVT(); {
	case size <= smallFrameBytes:
		m.small = smallFrames.Get().(*[smallFrameBytes]byte)
		size, err = frame.MarshalToVT(m.small[:])
		m.bytes = m.small[:size]
	case w.out.Shared != nil:
		m.bytes, err = w.out.Shared.Bytes(frame.MarshalVT)
	default:
		m.bytes, err = frame.MarshalVT()
	}
	return m, err
}

// encodedFrame is a message that the codec passes on without a copy. It is also the pool to which
// gRPC returns the bytes once it has written them.
type encodedFrame struct {
	mem.NopBufferPool
	bytes []byte
	small *[smallFrameBytes]byte // the pooled memory of the bytes, if any
	// unwritten counts the pieces that gRPC still holds. When none is left, written is closed.
	unwritten atomic.Int64
	written   chan struct{}
	release   atomic.Pointer[func()]
}

// pieces splits the bytes, so that gRPC reports its progress by returning them one by one.
func (m *encodedFrame) pieces() (list mem.BufferSlice) {
	const pieceBytes = 32 << 10
	rest := m.bytes
	for ; len(rest) >= 2*pieceBytes; rest = rest[pieceBytes:] {
		list = append(list, mem.NewBuffer(new(rest[:pieceBytes]), m))
	}
	m.unwritten.Store(int64(len(list) + 1))
	return append(list, mem.NewBuffer(&rest, m))
}

// Put implements mem.BufferPool.
func (m *encodedFrame) Put(*[]byte) {
	if m.unwritten.Add(-1) > 0 {
		return
	}
	if m.small != nil {
		smallFrames.Put(m.small)
	}
	close(m.written)
	if release := m.release.Load(); release != nil {
		(*release)()
	}
}

// onRelease calls a function at least once when gRPC has returned or dropped the bytes.
func (m *encodedFrame) onRelease(release func()) {
	m.release.Store(&release)
	runtime.AddCleanup(m, func(f func()) { f() }, release)
	select {
	case <-m.written:
		release()
	default:
	}
}
