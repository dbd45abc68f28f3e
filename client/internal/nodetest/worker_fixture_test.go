package nodetest

import (
	"context"
	"crypto/sha256"
	"errors"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/consume"
)

// worker is a call of Consumer.Run, and the source from which it receives the test's messages.
type worker struct {
	messages chan Message
	// verdicts gets nil for each applied message, and the reason for each dead letter.
	verdicts chan error
	cancel   context.CancelFunc
	exited   chan struct{}
	err      error // the result of Run, once exited is closed
}

// startWorker runs a consumer without the breaker, so that every failure counts.
func (f *inboxFixture) startWorker(c *Consumer, h Handler, messages ...Message) *worker {
	const capacity = 8
	ctx, cancel := context.WithCancel(f.t.Context())
	w := &worker{messages: make(chan Message, capacity), verdicts: make(chan error, capacity), cancel: cancel,
		exited: make(chan struct{})}
	for _, m := range messages {
		w.messages <- m
	}
	go func() {
		defer close(w.exited)
		w.err = c.Run(ctx, w, h, consume.WithBreaker(0))
	}()
	return w
}

// deliver runs a worker until it has settled the payment message, and returns its verdict.
func (f *inboxFixture) deliver(c *Consumer, h Handler) error {
	w := f.startWorker(c, h, payment)
	defer w.stop()
	return w.awaitVerdict()
}

var errNoVerdict = errors.New("the worker has settled no message")

// awaitVerdict returns the next verdict. If Run ends first, the error includes its result.
func (w *worker) awaitVerdict() error {
	select {
	case verdict := <-w.verdicts:
		return verdict
	case <-w.exited:
		return errors.Join(errNoVerdict, w.err)
	case <-time.After(time.Hour):
		return errNoVerdict
	}
}

// requireHolding lets the worker retry for a while, and checks that it has settled nothing.
func (f *inboxFixture) requireHolding(w *worker) {
	f.t.Helper()
	time.Sleep(30 * time.Second)
	synctest.Wait()
	require.Empty(f.t, w.verdicts)
	require.NoError(f.t, w.err)
}

func (w *worker) stop() {
	w.cancel()
	<-w.exited
}

func (*worker) Open(context.Context, consume.SourceConfig) error { return nil }
func (*worker) Close(context.Context) error                      { return nil }

func (w *worker) Receive(ctx context.Context, _ int) ([]Envelope, error) {
	select {
	case m := <-w.messages:
		return []Envelope{{Message: m, Settler: &delivery{verdicts: w.verdicts}}}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// delivery reports its verdict when it is acknowledged, which also follows a dead letter.
type delivery struct {
	verdicts chan<- error
	reason   error
}

func (*delivery) Heartbeat(context.Context) error { return nil }
func (*delivery) Release(context.Context) error   { return nil }

func (d *delivery) DeadLetter(_ context.Context, reason error) error {
	d.reason = reason
	return nil
}

func (d *delivery) Ack(context.Context) error {
	d.verdicts <- d.reason
	return nil
}

// inTurn returns a handler that runs the next of the given ones each time, and repeats the last.
func inTurn(handlers ...Handler) Handler {
	return func(ctx context.Context, w *Work) ([]byte, error) {
		h := handlers[0]
		if len(handlers) > 1 {
			handlers = handlers[1:]
		}
		return h(ctx, w)
	}
}

// fingerprint returns the default fingerprint of a message.
func fingerprint(body []byte) []byte {
	sum := sha256.Sum256(body)
	return sum[:]
}
