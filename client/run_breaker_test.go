package client

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/store"
)

// countingStore dead-letters a message after 20 counted failures. Its handler takes 10 ms.
func countingStore(attempts *atomic.Int64, handler func(key string) error) func(Message, store.Supervisor) store.Task {
	return func(m Message, s store.Supervisor) store.Task {
		tries, failures := 0, 0
		return func(context.Context) store.Result {
			attempts.Add(1)
			time.Sleep(10 * time.Millisecond)
			if strings.HasPrefix(m.Key, "duplicate") {
				return store.Result{Action: store.Ack}
			}
			err := handler(m.Key)
			if err == nil {
				return store.Result{Action: store.Ack, Applied: true}
			}
			if s.Judge(err) == store.Count {
				failures++
			}
			switch tries++; {
			case strings.HasPrefix(m.Key, "external"):
				return store.Result{Action: store.Uncertain, Err: err}
			case failures == DefaultMaxAttempts:
				return store.Result{Action: store.DeadLetter, Err: err}
			}
			return store.Result{Action: store.Retry, Err: err, Delay: defaultBackoff.Delay(tries - 1)}
		}
	}
}

func downFor(d time.Duration, err error) func(string) error {
	end := time.Now().Add(d)
	return func(string) error {
		if time.Now().Before(end) {
			return err
		}
		return nil
	}
}

func poisonFails(key string) error {
	if strings.HasPrefix(key, "poison") {
		return errInjected
	}
	return nil
}

func TestBreakerOutlastsAnOutageAndShedsLoad(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		var attempts atomic.Int64
		f.publish("m", 300, Envelope{})
		f.startWith(countingStore(&attempts, downFor(20*time.Minute, errBankDown)))
		f.advance(time.Minute)
		require.Less(t, attempts.Load(), int64(64+4*60+10))
		for range 19 { // A duplicate proves nothing about the dependency.
			f.publish("duplicate", 1, Envelope{})
			f.advance(time.Minute)
		}
		f.advance(time.Minute)
		require.True(t, f.empty())
		require.Empty(t, f.keys("dead"))
	})
}

func TestBreakerStaysOpenForABoundedTime(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.publish("poison", 6, Envelope{})
		f.startWith(countingStore(new(atomic.Int64), poisonFails))
		f.advance(time.Hour)
		require.Empty(t, f.keys("dead"))
		f.advance(21 * time.Minute)
		require.Len(t, f.keys("dead"), 6)
	})
}

func TestOccasionalSuccessesDoNotExcusePoisonForever(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.publish("poison", 20, Envelope{})
		f.startWith(countingStore(new(atomic.Int64), poisonFails))
		for range 9 {
			f.advance(10 * time.Minute)
			f.publish("m", 1, Envelope{})
		}
		require.Len(t, f.keys("dead"), 20)
	})
}

func TestBreakerProbesNewMessagesBehindARunOfPoison(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.publish("poison", 200, Envelope{})
		f.publish("m", 500, Envelope{})
		f.startWith(countingStore(new(atomic.Int64), poisonFails))
		f.advance(3 * time.Minute)
		require.Len(t, f.keys("ack"), 500)
	})
}

func TestLonePoisonMessageDoesNotOpenTheBreaker(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		var attempts atomic.Int64
		f.publish("poison", 1, Envelope{})
		f.startWith(countingStore(&attempts, poisonFails))
		f.advance(15 * time.Minute)
		require.Len(t, f.keys("dead"), 1)
		require.EqualValues(t, DefaultMaxAttempts, attempts.Load())
	})
}

func TestBreakerSlowsDownIfProbesBecomeUncertain(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.publish("external", 1000, Envelope{})
		f.startWith(countingStore(new(atomic.Int64), downFor(12*time.Minute, errBankDown)), WithConcurrency(8))
		f.advance(14 * time.Minute)
		require.True(t, f.empty())
		require.Less(t, len(f.keys("dead")), 40)
	})
}

func TestHungProbeDoesNotKeepTheBreakerOpen(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		var hung atomic.Bool
		down := downFor(10*time.Second, errBankDown)
		f.publish("m", 10, Envelope{})
		f.startWith(countingStore(new(atomic.Int64), func(key string) error {
			if down(key) == nil && !hung.Swap(true) {
				time.Sleep(time.Hour)
			}
			return down(key)
		}))
		f.advance(2 * time.Minute)
		require.Len(t, f.keys("ack"), 9)
	})
}

func TestOutageLongerThanTheAttemptBudget(t *testing.T) {
	t.Parallel()
	limited, unsent := WithMaxAttempts(3), NotSent(errBankDown)
	fast := WithBackoff(100*time.Millisecond, 100*time.Millisecond)
	for name, test := range map[string]struct {
		consumer []ConsumerOption
		run      []RunOption
		err      error
		dead     int
	}{
		"default":                  {err: unsent},
		"default, external":        {consumer: externalMode, err: unsent},
		"breaker off":              {run: []RunOption{WithBreaker(0)}, err: unsent, dead: 5},
		"explicit limit":           {consumer: []ConsumerOption{limited}, err: unsent, dead: 5},
		"explicit limit, breaker":  {consumer: []ConsumerOption{limited}, run: []RunOption{WithBreaker(time.Hour)}, err: unsent},
		"RetryLater":               {consumer: []ConsumerOption{limited}, err: fmt.Errorf("insert: %w", RetryLater(errBankDown))},
		"RetryLater and another":   {consumer: []ConsumerOption{limited}, err: errors.Join(RetryLater(errBankDown), errInjected), dead: 5},
		"RetryLater and GiveUp":    {err: RetryLater(GiveUp(errBankDown)), dead: 5},
		"RetryLater, may be sent":  {consumer: allModes["no window"], err: RetryLater(errBankDown), dead: 5},
		"RetryLater, nothing sent": {consumer: allModes["no window"], err: RetryLater(unsent)},
	} {
		t.Run(name, func(t *testing.T) {
			withInbox(t, true, func(t *testing.T, f *inboxFixture) {
				source, down := newFakeSource(t), downFor(3*time.Second, test.err)
				source.publish("m", 5, Envelope{})
				runUntilEmpty(t, f.Consumer("c", append([]ConsumerOption{fast}, test.consumer...)...), source,
					func(ctx context.Context, w *Work) ([]byte, error) {
						w.Txn.Then(OpIncrement("count", 1))
						return nil, down(w.Message.Key)
					}, test.run...)
				require.Len(t, source.keys("dead"), test.dead)
				require.Equal(t, map[int]string{0: "5"}[test.dead], f.value("count"))
			})
		})
	}
}

func TestHandleDoesNotCountRetryLater(t *testing.T) {
	withInbox(t, true, func(t *testing.T, f *inboxFixture) {
		for _, mode := range []string{"plain", "lease", "external"} {
			c := f.Consumer(mode, append([]ConsumerOption{WithMaxAttempts(1)}, allModes[mode]...)...)
			for i := range 4 {
				out := handleOnce(t.Context(), c, payment, returning(RetryLater(errBankDown)))
				require.NoError(t, out.dead, mode)
				require.GreaterOrEqual(t, out.delay, time.Second<<i/2)
			}
			require.Zero(t, f.record(c).Failures)
			require.Equal(t, mode == "external", f.record(c).MaybeSent)
			require.True(t, handleOnce(t.Context(), c, payment, returning(nil)).acked)
		}
	})
}
