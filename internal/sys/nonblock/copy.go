package nonblock

import (
	"cmp"
	"context"
	"io"
	"time"
)

// Copy writes the output of produce to dst. The producer's writes fail once dst has stalled for the
// given limit or ctx is cancelled, so that it can release what it holds. Copy itself returns only
// when dst does. It reports each write to the monitor as progress.
func Copy(ctx context.Context, dst io.Writer, limit time.Duration, m *Monitor, produce func(io.Writer) error) error {
	r, w := io.Pipe()
	defer context.AfterFunc(ctx, func() { r.CloseWithError(context.Cause(ctx)) })()
	produced := make(chan error, 1)
	go func() {
		err := produce(writerFunc(func(b []byte) (int, error) {
			if ctx.Err() != nil {
				return 0, context.Cause(ctx)
			}
			m.Begin(limit)
			defer time.AfterFunc(limit, func() { r.CloseWithError(&StallError{limit}) }).Stop()
			return w.Write(b)
		}))
		w.CloseWithError(err)
		produced <- err
	}()
	_, err := io.Copy(dst, r)
	r.CloseWithError(err)
	return cmp.Or(<-produced, err)
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }
