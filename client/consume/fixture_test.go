package consume_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	. "github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
)

var errInjected = errors.New("injected failure")

// runFixture runs the loop in virtual time, on a store whose attempts follow a script.
type runFixture struct {
	*sourcetest.Broker
	t      *testing.T
	logger *slog.Logger
	cancel context.CancelFunc
	done   chan struct{}
	err    error
}

// attemptScript returns the result of attempt n. Attempts are numbered from 1 for each delivery.
type attemptScript func(ctx context.Context, key string, n int) Attempt

func newRunFixture(t *testing.T) *runFixture {
	return &runFixture{Broker: sourcetest.New(t), t: t, logger: slog.New(slog.DiscardHandler)}
}

func withRunFixture(t *testing.T, test func(*testing.T, *runFixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := newRunFixture(t)
		defer func() { _ = f.stop() }()
		test(t, f)
	})
}

func (f *runFixture) start(script attemptScript, options ...RunOption) {
	f.startWith(func(m Message, _ Supervisor) Task {
		n := 0
		return func(ctx context.Context) Attempt {
			n++
			f.Note("attempt", m.Key)
			return script(ctx, m.Key, n)
		}
	}, options...)
}

func (f *runFixture) startWith(newTask func(Message, Supervisor) Task, options ...RunOption) {
	s := Store{Consumer: "payments", Logger: f.logger, NewTask: newTask}
	ctx, cancel := context.WithCancel(context.Background())
	f.cancel, f.done = cancel, make(chan struct{})
	go func() {
		defer close(f.done)
		f.err = RunWithoutLeaks(ctx, f.t, s, f.Broker, options...)
		assert.False(f.t, f.IsOpen(), "the source was left open")
	}()
	synctest.Wait()
}

func (f *runFixture) advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (f *runFixture) stop() error {
	f.cancel()
	<-f.done
	return f.err
}

// delayCalls adds a delay of d to the given kinds of broker call.
func (f *runFixture) delayCalls(d time.Duration, calls ...string) {
	f.Fault = func(ctx context.Context, call, _ string) error {
		if slices.Contains(calls, call) {
			return sourcetest.Work(ctx, d)
		}
		return nil
	}
}

var (
	attemptSucceeded = Attempt{Action: ActionAck, Applied: true}
	attemptFailed    = Attempt{Action: ActionRetry, Delay: time.Second, Err: errInjected}
)

func attemptsTake(d time.Duration, result Attempt) attemptScript {
	return func(ctx context.Context, _ string, _ int) Attempt {
		if err := sourcetest.Work(ctx, d); err != nil {
			return Attempt{Action: ActionWait, Err: err}
		}
		return result
	}
}
