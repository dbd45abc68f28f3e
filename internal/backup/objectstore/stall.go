package objectstore

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/kvonce/kvonce/internal/sys/nonblock"
)

// stallLimit is how long an operation may wait for the store without progress.
const stallLimit = time.Minute

var errStalled = fmt.Errorf("%w: %w", ErrUnreachable, &nonblock.StallError{Limit: stallLimit})

// withStallTimer starts a timer, which the caller must close. The caller pauses it while the
// operation waits for anything other than the store.
func withStallTimer(ctx context.Context) (context.Context, *nonblock.StallTimer) {
	return nonblock.WithStallTimer(ctx, stallLimit, errStalled)
}

// causeOr prefers the reason why ctx ended to the error that its ending produced.
func causeOr(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// download is the content of an object. The timer runs only during Read.
type download struct {
	ctx     context.Context
	timer   *nonblock.StallTimer
	content io.ReadCloser
	explain func(error) error
}

func (d *download) Read(b []byte) (int, error) {
	if d.ctx.Err() != nil {
		return 0, d.explain(context.Cause(d.ctx))
	}
	d.timer.Restart()
	defer d.timer.Pause()
	n, err := d.content.Read(b)
	if err != nil && err != io.EOF {
		err = d.explain(causeOr(d.ctx, err))
	}
	return n, err
}

func (d *download) Close() error {
	defer d.timer.Close()
	return d.content.Close()
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }
