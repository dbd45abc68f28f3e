package transport

import (
	"fmt"
	"runtime"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/internal/wire/protocodec"
)

// outgoing is a message to a client. A large message is encoded only once it fits in the
// connection's memory budget.
type outgoing struct {
	*streamReader
	message any
}

// codec wraps gRPC's codec to add support for this package's message types named "outgoing" and
// "undecoded".
type codec struct{ encoding.CodecV2 }

// Marshal implements encoding.CodecV2.
func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	out, ok := v.(*outgoing)
	if !ok {
		return c.CodecV2.Marshal(v)
	}
	if m, ok := out.message.(*encodedFrame); ok {
		return m.pieces(), nil
	}
	m, ok := out.message.(proto.Message)
	if !ok {
		return nil, fmt.Errorf("transport: %T is not a protobuf message", out.message)
	}
	size := protocodec.Size(m)
	if size <= unchargedBytes {
		b, err := protocodec.Encode(m, size)
		return mem.BufferSlice{mem.SliceBuffer(b)}, err
	}
	release, err := out.reserveEncoded(size)
	if err != nil {
		return nil, err
	}
	// Avoid gRPC's buffer pool, which allocates 1 MiB for any message above 32 KiB.
	b, err := protocodec.Encode(m, size)
	if err != nil {
		release()
		return nil, err
	}
	return mem.BufferSlice{mem.NewBuffer(&b, newReleasePool(&b, release))}, nil
}

// reserveEncoded reserves memory for a message until gRPC has written it. It does not wait for the
// node's budget, which admitted the message before it was encoded.
func (in *streamReader) reserveEncoded(size int) (release func(), err error) {
	if size > windowBytes {
		if err := in.conn.reserveLarge(in.ctx, int64(size), in.limits.stallTimeout); err != nil {
			return nil, err
		}
	}
	large, give := in.conn.budget.large, chargeUntilSent(in.responses, size, in.conn.evictIfIdle(&in.conn.sent))
	return func() {
		if give(); size > windowBytes {
			large.Release(int64(size))
		}
	}, nil
}

// releasePool is a pool with a single buffer. It calls its release function when gRPC returns the
// buffer. If a call is cancelled, gRPC may never return the buffer. The release function then runs
// when the buffer is garbage collected.
type releasePool struct {
	mem.NopBufferPool
	cleanup runtime.Cleanup
	release func()
}

func newReleasePool(b *[]byte, release func()) *releasePool {
	return &releasePool{cleanup: runtime.AddCleanup(b, func(back func()) { back() }, release), release: release}
}

// Put implements mem.BufferPool.
func (r *releasePool) Put(b *[]byte) {
	r.cleanup.Stop()
	// Keep b alive until the cleanup is stopped. Otherwise the cleanup could release the memory a
	// second time.
	runtime.KeepAlive(b)
	r.release()
}
