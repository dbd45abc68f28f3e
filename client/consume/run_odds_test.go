package consume_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client/consume"
)

// startInFixedOrder starts a worker whose attempts have the same order in every run. It has one
// handler, which takes no time, and no two of its retries are due at once. firstDelay returns the
// delay before a message's first retry; later delays double from 2 seconds. handler gets the number
// of the message's earlier failures.
func (f *runFixture) startInFixedOrder(
	maxPending int, firstDelay func(key string) time.Duration, handler func(key string, failures int) error,
) {
	var retries atomic.Int64
	f.startWith(func(m Message, s Supervisor) Task {
		failures, counted := 0, uint64(0)
		return func(context.Context) Attempt {
			err := handler(m.Key, failures)
			if err == nil {
				return attemptSucceeded
			}
			if s.Judge(err, counted) == CountFailure {
				counted++
			}
			if counted == DefaultMaxAttempts {
				return Attempt{Action: ActionDeadLetter, Err: err}
			}
			delay := time.Second << min(failures, 5)
			if failures == 0 {
				delay = firstDelay(m.Key)
			}
			failures++
			tieBreaker := time.Duration(retries.Add(1))
			due := time.Now().Add(delay).Truncate(time.Millisecond).Add(tieBreaker)
			return Attempt{Action: ActionRetry, Err: err, Delay: time.Until(due)}
		}
	}, WithConcurrency(1), WithMaxPending(maxPending))
}

// publishPattern publishes a message for each character. With [failsByKind], x always fails, 1 fails
// once, and 0 never fails.
func (f *runFixture) publishPattern(pattern string) {
	kinds := map[rune]string{'x': "poison", '1': "once", '0': "healthy"}
	for i, kind := range pattern {
		f.Publish(fmt.Sprint(kinds[kind], "-", i, "-"), 1, Envelope{})
	}
}

func failsByKind(key string, failures int) error {
	if strings.HasPrefix(key, "once") && failures == 0 {
		return errInjected
	}
	return poisonFails(key)
}

// poisonRetriesFirst is an order that jitter can produce.
func poisonRetriesFirst(key string) time.Duration {
	if strings.HasPrefix(key, "poison") {
		return 500 * time.Millisecond
	}
	return 600 * time.Millisecond
}

// The most recent retries have succeeded when the bad messages fill the worker, and no later success
// can correct that impression.
func TestMessagesThatFailOnceDoNotExcuseThoseThatFailRepeatedly(t *testing.T) {
	for name, pattern := range map[string]string{
		"one burst of recoveries": strings.Repeat("xxx1000000", 25) + strings.Repeat("xxx0000000", 25),
		"most messages fail once": strings.Repeat("x110x110x1", 50),
	} {
		t.Run(name, func(t *testing.T) {
			withRunFixture(t, func(t *testing.T, f *runFixture) {
				f.publishPattern(pattern)
				f.startInFixedOrder(100, poisonRetriesFirst, failsByKind)
				f.advance(21 * time.Minute)
				require.Equal(t, 150, len(f.Keys("dead")))
				require.True(t, f.Empty())
			})
		})
	}
}

// The first retry succeeds, so the next failures open the breaker. A probe then corrects the odds.
func TestBlameReturnsAfterTheBreakerOpenedBriefly(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.publishPattern("1000" + "1000" + strings.Repeat("x000", 30))
		firstDelay := func(key string) time.Duration {
			if key == "once-0-0" {
				return 400 * time.Millisecond
			}
			return poisonRetriesFirst(key)
		}
		f.startInFixedOrder(20, firstDelay, failsByKind)
		f.advance(21 * time.Minute)
		require.Equal(t, 30, len(f.Keys("dead")))
		require.True(t, f.Empty())
	})
}

// startInBrownout starts a worker whose messages fail from 0 to 4 times each for d. After that, they
// succeed only while isUp returns true.
func (f *runFixture) startInBrownout(d time.Duration, isUp func() bool) {
	failuresOf := map[string]int{}
	for i := range 1000 {
		failuresOf[fmt.Sprint("m", i)] = i % 5
	}
	f.Publish("m", len(failuresOf), Envelope{})
	end := time.Now().Add(d)
	oneSecond := func(string) time.Duration { return time.Second }
	f.startInFixedOrder(100, oneSecond, func(key string, failures int) error {
		if isUp() || (time.Now().Before(end) && failures == failuresOf[key]) {
			return nil
		}
		return errInjected
	})
}

// The outage starts when most messages have failed twice among successes, and before any second
// retry has shown whether such messages recover.
func TestOutageAfterOneRoundOfRetriesDeadLettersNothing(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		var repaired atomic.Bool
		f.startInBrownout(1500*time.Millisecond, repaired.Load)
		f.outlastOutage(&repaired)
	})
}

func TestOneSuccessInALastingOutageDoesNotBringBackTheBlameOfABrownout(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		var repaired, lucky atomic.Bool
		f.startInBrownout(10*time.Second, func() bool { return repaired.Load() || lucky.Swap(false) })
		f.advance(2 * time.Minute)
		lucky.Store(true)
		f.outlastOutage(&repaired)
	})
}
