package consume_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
	"github.com/kvonce/kvonce/internal/backoff"
)

// countingStore dead-letters a message after 20 counted failures. Its handler takes 10 ms.
func countingStore(attempts *atomic.Int64, handler func(key string) error) func(Message, Supervisor) Task {
	return func(m Message, s Supervisor) Task {
		tries, failures := 0, 0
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
			if s.Judge(err) == CountFailure {
				failures++
			}
			switch tries++; {
			case strings.HasPrefix(m.Key, "external"):
				return Attempt{Action: ActionUncertain, Err: err}
			case failures == DefaultMaxAttempts:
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
		require.Less(t, attempts.Load(), int64(64+4*60+10))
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
