package objectstore

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/kvonce/kvonce/internal/nonblock"
)

// stallLimit is how long an operation may wait for the store without progress.
const stallLimit = time.Minute

var errStalled = fmt.Errorf("%w: %w", ErrUnreachable, &nonblock.StallError{Limit: stallLimit})

// stallTimer cancels an operation that has waited too long for the store. It is paused while the
// operation waits for its caller.
type stallTimer struct {
	timer  *time.Timer
	cancel context.CancelCauseFunc
}

// withStallTimer starts a timer, which the caller must close.
func withStallTimer(ctx context.Context) (context.Context, *stallTimer) {
	ctx, cancel := context.WithCancelCause(ctx)
	return ctx, &stallTimer{time.AfterFunc(stallLimit, func() { cancel(errStalled) }), cancel}
}

func (s *stallTimer) allow(limit time.Duration) { s.timer.Reset(limit) }
func (s *stallTimer) restart()                  { s.allow(stallLimit) }
func (s *stallTimer) pause()                    { s.timer.Stop() }
func (s *stallTimer) close()                    { s.pause(); s.cancel(nil) }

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
	timer   *stallTimer
	content io.ReadCloser
	explain func(error) error
}

func (d *download) Read(b []byte) (int, error) {
	if d.ctx.Err() != nil {
		return 0, d.explain(context.Cause(d.ctx))
	}
	d.timer.restart()
	defer d.timer.pause()
	n, err := d.content.Read(b)
	if err != nil && err != io.EOF {
		err = d.explain(causeOr(d.ctx, err))
	}
	return n, err
}

func (d *download) Close() error {
	defer d.timer.close()
	return d.content.Close()
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }
