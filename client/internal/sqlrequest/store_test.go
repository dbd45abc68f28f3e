package sqlrequest

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sqljoin"
)

type runnerFunc func(context.Context, Request) error

func (runnerFunc) Maintain() {}

func (f runnerFunc) Attempt(ctx context.Context, r Request) (consume.Receipt, error) {
	return consume.Receipt{}, f(ctx, r)
}

var errDown = &consume.Error{Code: consume.CodeUnavailable}

const wait, handlerTime = 5 * time.Second, time.Minute

func apply(s *Store) error {
	patience, cancel := context.WithTimeout(context.Background(), wait)
	defer cancel()
	_, err := s.Apply(patience, Request{Message: consume.Message{Key: "k"}, Handle: func(*sqljoin.Tx) ([]byte, error) {
		time.Sleep(handlerTime)
		return nil, nil
	}})
	return err
}

func hang(ctx context.Context, _ Request) error {
	<-ctx.Done()
	return errDown
}

func TestEveryWaitIsBounded(t *testing.T) {
	for name, c := range map[string]struct {
		elapsed time.Duration
		err     error
		attempt runnerFunc
	}{
		"outage":        {wait, errDown, func(context.Context, Request) error { return errDown }},
		"other attempt": {wait, ErrRunning, func(context.Context, Request) error { return ErrRunning }},
		"conflict":      {0, consume.ErrConflict, func(context.Context, Request) error { return consume.ErrConflict }},
		"hung claim":    {databaseTimeout, errStalled, hang},
		"late claim": {time.Hour, errStalled, func(_ context.Context, r Request) error {
			time.Sleep(time.Hour)
			_, err := r.Handle(nil)
			return err
		}},
		"hung commit": {handlerTime + databaseTimeout, errStalled, func(ctx context.Context, r Request) error {
			_, _ = r.Handle(nil)
			return hang(ctx, r)
		}},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, start := &Store{Runner: c.attempt}, time.Now()
			require.ErrorIs(t, apply(s), c.err, name)
			require.Equal(t, c.elapsed, time.Since(start), name)
			synctest.Wait()
			require.Empty(t, s.Turns.queues, name)
		})
	}
}

// MySQL's driver ignores the context of a commit.
func TestDriverThatHangsDoesNotKeepItsKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var attempts atomic.Int64
		s := &Store{Runner: runnerFunc(func(context.Context, Request) error {
			if attempts.Add(1) == 1 {
				<-t.Context().Done()
			}
			return nil
		})}
		go func() { _ = apply(s) }()
		synctest.Wait()
		require.ErrorIs(t, apply(s), ErrRunning)
		time.Sleep(databaseTimeout)
		require.NoError(t, apply(s))
	})
}
