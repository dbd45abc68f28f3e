package budget

import (
	"context"
	"sync"
	"time"
)

// slowFrameTimeout is how long a client that makes progress may take to read one frame while the
// pool is exhausted. A slower client would hold up the faster ones.
const slowFrameTimeout = 5 * time.Second

// Stream connects the producer of a watch's frames, which charges for them, to the server that
// encodes and sends them. Both use it from the same goroutine.
type Stream struct {
	// Format names the server's encoding. Streams with the same format share encoded frames.
	Format string
	// EncodedSize returns an upper bound on the encoded size of a key or value. If it is nil, the
	// size does not change.
	EncodedSize func(string) int

	// Account is charged for the frame that is being sent.
	Account Account
	// Shared is set if other streams send the same frame, which then has exactly one event.
	Shared *Encoding
}

// Sending declares that the current frame waits for the client, until the returned function is
// called. The result of progress must change whenever the client accepts a part of the frame.
func (s *Stream) Sending(progress func() int64, disconnect func()) (end func()) {
	began, before := time.Now(), progress()
	return s.Account.Stall(func() bool {
		now := progress()
		if now != before && time.Since(began) < slowFrameTimeout {
			before = now
			return false
		}
		disconnect()
		return true
	})
}

// Encoding is the encoded form of a frame that several streams send.
type Encoding struct {
	once  sync.Once
	bytes []byte
	err   error
}

// Bytes returns the result of the encode function, which only the first caller runs. The result
// must not be modified.
func (e *Encoding) Bytes(encode func() ([]byte, error)) ([]byte, error) {
	e.once.Do(func() { e.bytes, e.err = encode() })
	return e.bytes, e.err
}

type streamKey struct{}

// WithStream attaches a stream to the context of a watch.
func WithStream(ctx context.Context, s *Stream) context.Context {
	return context.WithValue(ctx, streamKey{}, s)
}

// StreamOf returns the context's stream, or a new one if it has none.
func StreamOf(ctx context.Context) *Stream {
	if s, ok := ctx.Value(streamKey{}).(*Stream); ok {
		return s
	}
	return &Stream{}
}
