package consume_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
	"github.com/kvonce/kvonce/internal/sys/backoff"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

// countingStore dead-letters a message after 20 counted failures, and remembers them across
// deliveries. Its handler takes 10 ms.
func countingStore(attempts *atomic.Int64, handler func(key string) error) func(Message, Supervisor) Task {
	var counts sync.Map
	return func(m Message, s Supervisor) Task {
		stored, _ := counts.LoadOrStore(m.Key, new(atomic.Uint64))
		tries, failures := 0, stored.(*atomic.Uint64)
		return func(context.Context) Attempt {
			attempts.Add(1)
			time.Sleep(10 * time.Millisecond)
			if strings.HasPrefix(m.Key, "duplicate") {
				return Attempt{Action: ActionAck}
			}
			err := handler(m.Key)
			if err == nil {
				return Attempt{Action: ActionAck, Applied: true}
			}
			if s.Judge(err, failures.Load()) == CountFailure {
				failures.Add(1)
			}
			switch tries++; {
			case strings.HasPrefix(m.Key, "external"):
				return Attempt{Action: ActionUncertain, Err: err}
			case failures.Load() == DefaultMaxAttempts:
				return Attempt{Action: ActionDeadLetter, Err: err}
			}
			return Attempt{Action: ActionRetry, Err: err, Delay: backoff.New(time.Second, time.Minute).Delay(tries - 1)}
		}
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
		f.Publish("m", 300, Envelope{})
		f.startWith(countingStore(&attempts, sourcetest.DownFor(20*time.Minute, errInjected)))
		f.advance(time.Minute)
		require.Less(t, attempts.Load(), int64(64+2*4*60+10))
		for range 19 { // A duplicate proves nothing about the dependency.
			f.Publish("duplicate", 1, Envelope{})
			f.advance(time.Minute)
		}
		f.advance(time.Minute)
		require.True(t, f.Empty())
		require.Empty(t, f.Keys("dead"))
	})
}

func TestBreakerStaysOpenForABoundedTime(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("poison", 6, Envelope{})
		f.startWith(countingStore(new(atomic.Int64), poisonFails))
		f.advance(time.Hour)
		require.Empty(t, f.Keys("dead"))
		f.advance(21 * time.Minute)
		require.Len(t, f.Keys("dead"), 6)
	})
}

func TestOccasionalSuccessesDoNotExcusePoisonForever(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("poison", 20, Envelope{})
		f.startWith(countingStore(new(atomic.Int64), poisonFails))
		for range 9 {
			f.advance(10 * time.Minute)
			f.Publish("m", 1, Envelope{})
		}
		require.Len(t, f.Keys("dead"), 20)
	})
}

func TestBreakerProbesNewMessagesBehindARunOfPoison(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("poison", 200, Envelope{})
		f.Publish("m", 500, Envelope{})
		f.startWith(countingStore(new(atomic.Int64), poisonFails))
		f.advance(3 * time.Minute)
		require.Len(t, f.Keys("ack"), 500)
	})
}

func TestLonePoisonMessageDoesNotOpenTheBreaker(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		var attempts atomic.Int64
		f.Publish("poison", 1, Envelope{})
		f.startWith(countingStore(&attempts, poisonFails))
		f.advance(15 * time.Minute)
		require.Len(t, f.Keys("dead"), 1)
		require.EqualValues(t, DefaultMaxAttempts, attempts.Load())
	})
}

func TestBreakerSlowsDownIfProbesBecomeUncertain(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("external", 1000, Envelope{})
		f.startWith(countingStore(new(atomic.Int64), sourcetest.DownFor(12*time.Minute, errInjected)), WithConcurrency(8))
		f.advance(14 * time.Minute)
		require.True(t, f.Empty())
		require.Less(t, len(f.Keys("dead")), 40)
	})
}

func TestHungProbeDoesNotKeepTheBreakerOpen(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		var hung atomic.Bool
		down := sourcetest.DownFor(10*time.Second, errInjected)
		f.Publish("m", 10, Envelope{})
		f.startWith(countingStore(new(atomic.Int64), func(key string) error {
			if down(key) == nil && !hung.Swap(true) {
				time.Sleep(time.Hour)
			}
			return down(key)
		}))
		f.advance(2 * time.Minute)
		require.Len(t, f.Keys("ack"), 9)
	})
}

// publishMixed publishes n messages, of which 30% are poison.
func (f *runFixture) publishMixed(n int) {
	for i := range n / 10 {
		f.Publish(fmt.Sprint("poison-", i, "-"), 3, Envelope{})
		f.Publish(fmt.Sprint("m-", i, "-"), 7, Envelope{})
	}
}

// The pending limit stands for a broker's prefetch limit: no success can arrive while it is full.
func TestFailuresAmongSuccessesClearAtTheAttemptLimit(t *testing.T) {
	for name, test := range map[string]struct {
		success time.Duration
		restart bool
		flaky   bool // whether one in 7 healthy messages fails once
	}{
		"fast handler":   {},
		"slow success":   {success: 2 * time.Second},
		"restart":        {restart: true},
		"other failures": {flaky: true},
	} {
		t.Run(name, func(t *testing.T) {
			withRunFixture(t, func(t *testing.T, f *runFixture) {
				var failedOnce sync.Map
				store := countingStore(new(atomic.Int64), func(key string) error {
					if poisonFails(key) == nil {
						time.Sleep(test.success)
						if _, again := failedOnce.LoadOrStore(key, true); test.flaky && !again && strings.HasSuffix(key, "-0") {
							return errInjected
						}
					}
					return poisonFails(key)
				})
				f.publishMixed(500)
				f.startWith(store, WithMaxPending(100))
				f.advance(time.Minute)
				require.Equal(t, 100, f.Held())
				if test.restart {
					require.NoError(t, f.stop())
					f.startWith(store, WithMaxPending(100))
				}
				f.advance(20 * time.Minute)
				require.Len(t, f.Keys("ack"), 350+len(f.Keys("dead")))
				require.GreaterOrEqual(t, len(f.Keys("dead")), 100)
			})
		})
	}
}

func TestOutageExcusesMessagesThatFailedJustBeforeIt(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		var down, repaired atomic.Bool
		f.startWith(countingStore(new(atomic.Int64), func(key string) error {
			if !repaired.Load() && (down.Load() || poisonFails(key) != nil) {
				return errInjected
			}
			return nil
		}), WithMaxPending(100))
		f.publishMixed(100)
		f.advance(time.Second)
		down.Store(true)
		f.Publish("m", 200, Envelope{})
		f.advance(59 * time.Minute)
		repaired.Store(true)
		f.advance(2 * time.Minute)
		require.True(t, f.Empty())
		require.Empty(t, f.Keys("dead"))
	})
}

func TestOutageWithBriefRecoveriesDeadLettersNothingAndLogsEachChange(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		var log lockedbuffer.Buffer
		var successes atomic.Int64
		f.logger = slog.New(slog.NewTextHandler(&log, nil))
		f.Publish("m", 200, Envelope{})
		f.startWith(countingStore(new(atomic.Int64), func(string) error {
			if successes.Add(-1) < 0 {
				return errInjected
			}
			return nil
		}), WithMaxPending(100))
		for range 30 {
			f.advance(20 * time.Second)
			successes.Store(1)
		}
		f.advance(45 * time.Minute)
		require.Empty(t, f.Keys("dead"))
		require.Equal(t, 31, strings.Count(log.String(), "every message is failing"))
		require.Equal(t, 30, strings.Count(log.String(), "resuming at full concurrency"))
	})
}

func TestSlowRetriesDoNotDelayNewMessages(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("poison", 60, Envelope{})
		f.startWith(countingStore(new(atomic.Int64), func(key string) error {
			if poisonFails(key) != nil {
				time.Sleep(8 * time.Second)
			}
			return poisonFails(key)
		}))
		f.advance(30 * time.Second) // The breaker is open, and a retry is its probe.
		for i := range 60 {
			f.Publish(fmt.Sprint("m", i), 1, Envelope{})
			f.advance(time.Second)
			require.Len(t, f.Keys("ack"), i+1)
		}
		f.advance(25 * time.Minute)
		require.Len(t, f.Keys("dead"), 60, "the failures did not count")
	})
}

// outlastOutage repairs the dependency after 55 minutes, and requires that all messages are applied.
func (f *runFixture) outlastOutage(repaired *atomic.Bool) {
	f.advance(55 * time.Minute)
	repaired.Store(true)
	f.advance(3 * time.Minute)
	require.Empty(f.t, f.Keys("dead"))
	require.True(f.t, f.Empty())
}

func TestOutageAfterABrownoutDeadLettersNothing(t *testing.T) {
	for _, oneIn := range []int64{3, 10, 50} {
		withRunFixture(t, func(t *testing.T, f *runFixture) {
			var calls atomic.Int64
			var repaired atomic.Bool
			end := time.Now().Add(time.Minute)
			f.Publish("m", 1000, Envelope{})
			f.startWith(countingStore(new(atomic.Int64), func(string) error {
				if repaired.Load() || (time.Now().Before(end) && calls.Add(1)%oneIn == 0) {
					return nil
				}
				return errInjected
			}), WithMaxPending(100))
			f.outlastOutage(&repaired)
		})
	}
}

// The early failures block every order key, so no new message can reveal the outage.
func TestOutageAfterBriefTransientFailuresDeadLettersNothing(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		var failedOnce sync.Map
		var repaired, lucky atomic.Bool
		for key := range 20 {
			f.Publish(fmt.Sprint("m", key, "-"), 100, Envelope{OrderKey: fmt.Sprint(key)})
		}
		end := time.Now().Add(3 * time.Second)
		f.startWith(countingStore(new(atomic.Int64), func(key string) error {
			_, again := failedOnce.LoadOrStore(key, true)
			if repaired.Load() || lucky.Swap(false) || (time.Now().Before(end) && (again || !strings.HasSuffix(key, "5"))) {
				return nil
			}
			return errInjected
		}))
		f.advance(2 * time.Minute)
		lucky.Store(true) // One success does not bring the early blame back.
		f.outlastOutage(&repaired)
	})
}

func TestHandlersThatHangAtTheStartOfAnOutageAreNotBlamed(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		var repaired atomic.Bool
		f.Publish("slow", 40, Envelope{})
		f.startWith(countingStore(new(atomic.Int64), func(key string) error {
			if repaired.Load() || key == "quick0" {
				return nil
			}
			time.Sleep(5 * time.Second)
			return errInjected
		}))
		f.advance(time.Second)
		f.Publish("quick", 1, Envelope{})
		f.outlastOutage(&repaired)
	})
}

func TestMessagesThatWaitWithRetryLaterDoNotHideAnOutage(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		var repaired atomic.Bool
		f.startWith(countingStore(new(atomic.Int64), func(key string) error {
			switch {
			case repaired.Load() || strings.HasPrefix(key, "early"):
				return nil
			case strings.HasPrefix(key, "later"):
				return RetryLater(errInjected)
			}
			return errInjected
		}))
		for i := range 50 {
			f.Publish(fmt.Sprint("later-", i, "-"), 1, Envelope{})
			f.Publish(fmt.Sprint("early-", i, "-"), 1, Envelope{})
			f.advance(time.Second)
		}
		f.Publish("m", 10, Envelope{})
		f.outlastOutage(&repaired)
	})
}

func TestRestartInAnOutageWithLittleTrafficDeadLettersNothing(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		var repaired atomic.Bool
		store := countingStore(new(atomic.Int64), func(string) error {
			return map[bool]error{false: errInjected}[repaired.Load()]
		})
		f.startWith(store)
		for i := range 6 {
			f.Publish(fmt.Sprint("m", i), 1, Envelope{})
			f.advance(20 * time.Second)
		}
		require.NoError(t, f.stop())
		f.startWith(store)
		f.outlastOutage(&repaired)
	})
}

// A standby worker has no success that could reset its breaker.
func TestBreakerStartsAfreshAfterItsMessagesMovedToAnotherWorker(t *testing.T) {
	for _, idle := range []time.Duration{40 * time.Minute, 2 * time.Hour} {
		withRunFixture(t, func(t *testing.T, f *runFixture) {
			var moved, repaired atomic.Bool
			store := countingStore(new(atomic.Int64), func(string) error {
				return map[bool]error{false: errInjected}[repaired.Load()]
			})
			f.Publish("first", 10, Envelope{})
			f.startWith(func(m Message, s Supervisor) Task {
				if moved.Load() && strings.HasPrefix(m.Key, "first") { // The other worker has applied it.
					return func(context.Context) Attempt { return Attempt{Action: ActionAck} }
				}
				return store(m, s)
			})
			f.advance(10 * time.Minute)
			moved.Store(true)
			f.Rebalance()
			f.advance(idle)
			f.Publish("second", 10, Envelope{})
			f.outlastOutage(&repaired)
		})
	}
}

func TestRedeliveriesToTheSameWorkerDoNotExtendTheBreaker(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("poison", 20, Envelope{})
		f.startWith(countingStore(new(atomic.Int64), poisonFails))
		for range 3 {
			f.advance(28 * time.Minute)
			f.Rebalance()
		}
		require.Len(t, f.Keys("dead"), 20)
	})
}
