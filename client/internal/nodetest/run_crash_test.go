package nodetest

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// restartUntilEmpty runs workers one after another until source is empty, and returns the number of
// crashes. A worker crashes by losing its connection to the cluster permanently.
func (f *inboxFixture) restartUntilEmpty(
	name string, source *sourcetest.Broker, handler func(crash func()) Handler, options ...ConsumerOption,
) (crashes int) {
	for ; crashes <= 25; crashes++ {
		worker := f.connect()
		ctx, cancel := context.WithCancel(f.t.Context())
		var crashed atomic.Bool
		h := handler(func() {
			crashed.Store(true)
			testclient.DriverOf(worker).Stop()
			cancel()
		})
		var running sync.WaitGroup
		running.Go(func() { _ = worker.Consumer(name, options...).Run(ctx, source, h, WithConcurrency(8)) })
		assert.Eventually(f.t, func() bool { return source.Empty() || ctx.Err() != nil }, time.Hour, 100*time.Millisecond)
		cancel()
		running.Wait()
		testclient.DriverOf(worker).Stop()
		if !crashed.Load() {
			break
		}
	}
	return crashes
}

func TestRunSetsAsideOnlyTheMessageThatCrashesItsWorker(t *testing.T) {
	t.Parallel()
	for mode, want := range map[string]MessageState{
		"plain": MessageDead, "leaseless": MessageDead, "lease": MessageDead, "external": MessageUncertain,
	} {
		withInbox(t, func(t *testing.T, f *inboxFixture) {
			source := sourcetest.New(t)
			source.Publish("before", 12, Envelope{})
			source.Publish("poison", 1, Envelope{Message: Message{CorrelationID: "order-7"}})
			source.Publish("after", 18, Envelope{})
			crashes := f.restartUntilEmpty(mode, source, func(crash func()) Handler {
				return func(ctx context.Context, w *Work) ([]byte, error) {
					_, unleased := unleasedModes[mode]
					assert.Equal(t, unleased, w.Grant == nil)
					if w.Message.Key == "poison0" {
						time.Sleep(50 * time.Millisecond)
						crash()
					}
					time.Sleep(100 * time.Millisecond)
					return countMessage(ctx, w)
				}
			}, allModes[mode]...)

			require.Equal(t, 5, crashes, mode)
			require.Equal(t, "30", f.value("count"))
			require.Equal(t, []string{"poison0"}, source.Keys("dead"))
			record, err := f.Inbox().Message(t.Context(), mode, "poison0")
			require.NoError(t, err)
			require.Equal(t, want, record.State)
			require.Contains(t, record.LastError, "crashed its worker 3 times")
			require.Regexp(t, `running a message alone.*key=poison0 correlation=order-7 crashes_while_alone=2`, f.log.String())
		})
	}
}

func TestRandomCrashesSetNothingAside(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		source, random, kills := sourcetest.New(t), rand.New(rand.NewPCG(1, 2)), 0
		source.Publish("m", 240, Envelope{})
		// Three crashes during one message's handler look exactly like a poison message, and the
		// scheduler decides which handler runs next. So no message is chosen more than twice.
		var mu sync.Mutex
		victims := map[string]int{}
		crashes := f.restartUntilEmpty("c", source, func(crash func()) Handler {
			kills++
			armed, remaining := kills <= 20, 2+random.IntN(8)
			isVictim := func(key string) bool {
				mu.Lock()
				defer mu.Unlock()
				if remaining--; !armed || remaining > 0 || victims[key] == 2 {
					return false
				}
				armed = false
				victims[key]++
				return true
			}
			return func(ctx context.Context, w *Work) ([]byte, error) {
				time.Sleep(time.Second)
				if isVictim(w.Message.Key) {
					crash()
				}
				return countMessage(ctx, w)
			}
		})
		require.Equal(t, 20, crashes)
		require.Empty(t, source.Keys("dead"), f.log.String())
		require.Equal(t, "240", f.value("count"))
	})
}

func TestOnlyRedeliveriesCostAnExtraWriteWithoutLease(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		var calls []string
		c := f.Consumer("c", WithoutLease(), WithObserver(func(d Decision) { calls = append(calls, d.Key+" "+d.Call) }))
		source := sourcetest.New(t)
		source.Publish("new", 1, Envelope{OrderKey: "k"})
		source.Publish("again", 1, Envelope{OrderKey: "k", Redelivered: true})
		source.Publish("new", 1, Envelope{OrderKey: "k", Redelivered: true})
		runUntilEmpty(t, c, source, countMessage)
		source.Publish("off", 1, Envelope{Redelivered: true})
		runUntilEmpty(t, c, source, countMessage, WithMaxCrashes(0))
		require.Equal(t, []string{"new0 process", "again0 begin", "again0 complete", "new0 begin", "off0 process"}, calls)
	})
}

// A consumer with the default lease never asked for one, so losing it must not cancel the handler.
func TestRedeliveredHandlerOutlivesAClusterOutage(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		source, runs := sourcetest.New(t), 0
		source.Publish("m", 1, Envelope{Redelivered: true})
		runUntilEmpty(t, f.Consumer("c"), source, func(ctx context.Context, w *Work) ([]byte, error) {
			runs++
			f.stopServing()
			defer f.serve()
			assert.NoError(t, sourcetest.Work(ctx, 2*grace.Period))
			return countMessage(ctx, w)
		})
		require.Equal(t, 1, runs)
		require.Equal(t, "1", f.value("count"))
	})
}

func TestRunSetsAsideAMessageThatFailsOnceBeforeEachCrash(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		source := sourcetest.New(t)
		source.Publish("poison", 1, Envelope{})
		crashes := f.restartUntilEmpty("c", source, func(crash func()) Handler {
			var warm atomic.Bool
			return func(context.Context, *Work) ([]byte, error) {
				if warm.Swap(true) {
					crash()
				}
				return nil, RetryLater(errBankDown)
			}
		})
		require.Equal(t, 7, crashes)
		require.Len(t, source.Keys("dead"), 1)
	})
}
