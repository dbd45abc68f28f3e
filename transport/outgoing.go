package transport

import (
	"fmt"
	"runtime"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// outgoing is a message for a client. A large one isn't encoded before there is room on its connection.
type outgoing struct {
	*intake
	message any
}

// codec is the one of gRPC, but for what is outgoing.
type codec struct{ encoding.CodecV2 }

// Marshal implements encoding.CodecV2.
func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	out, ok := v.(*outgoing)
	if !ok {
		return c.CodecV2.Marshal(v)
	}
	m, ok := out.message.(proto.Message)
	if !ok {
		return nil, fmt.Errorf("transport: %T is no message", out.message)
	}
	size, pool := proto.Size(m), mem.DefaultBufferPool()
	if mem.IsBelowBufferPoolingThreshold(size) {
		b, err := proto.MarshalOptions{UseCachedSize: true}.Marshal(m)
		return mem.BufferSlice{mem.SliceBuffer(b)}, err
	}
	if size > windowBytes {
		if err := out.conn.awaitRoom(out.ctx, int64(size), out.limits.stallTimeout); err != nil {
			return nil, err
		}
	}
	b := pool.Get(size)
	if size > windowBytes {
		pool = newReturning(pool, b, func() { out.conn.room.large.Release(int64(size)) })
	}
	if _, err := (proto.MarshalOptions{UseCachedSize: true}).MarshalAppend((*b)[:0], m); err != nil {
		pool.Put(b)
		return nil, err
	}
	return mem.BufferSlice{mem.NewBuffer(b, pool)}, nil
}

// returning is the pool of one buffer, and tells when gRPC has put it back. When a client cancels a call, gRPC may lose the buffer instead; then the
// garbage collector finds it.
type returning struct {
	mem.BufferPool
	lost runtime.Cleanup
	back func()
}

func newReturning(pool mem.BufferPool, b *[]byte, back func()) *returning {
	return &returning{BufferPool: pool, lost: runtime.AddCleanup(b, func(back func()) { back() }, back), back: back}
}

// Put implements mem.BufferPool.
func (r *returning) Put(b *[]byte) {
	r.lost.Stop()
	r.BufferPool.Put(b)
	r.back()
}
