package client

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/store"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// withSuspectTurn replaces the process's semaphore, on which virtual time cannot wait.
func withSuspectTurn(turn semaphore) RunOption { return func(c *runConfig) { c.suspectTurn = turn } }

// restartUntilEmpty runs workers one after another until source is empty, and returns the number of
// crashes. A worker crashes by losing its connection to the cluster permanently.
func (f *inboxFixture) restartUntilEmpty(
	name string, source *fakeSource, handler func(crash func()) Handler, options ...ConsumerOption,
) (crashes int) {
	for ; crashes <= 25; crashes++ {
		worker := f.connect()
		ctx, cancel := context.WithCancel(f.t.Context())
		var crashed atomic.Bool
		h := handler(func() {
			crashed.Store(true)
			worker.shutDown()
			cancel()
		})
		var running sync.WaitGroup
		running.Go(func() {
			_ = worker.Consumer(name, options...).Run(ctx, source, h, WithConcurrency(8), withSuspectTurn(make(semaphore, 1)))
		})
		assert.Eventually(f.t, func() bool { return source.empty() || ctx.Err() != nil }, time.Minute, 100*time.Millisecond)
		cancel()
		running.Wait()
		worker.shutDown()
		if !crashed.Load() {
			break
		}
	}
	return crashes
}

func TestRunSetsAsideOnlyTheMessageThatCrashesItsWorker(t *testing.T) {
	t.Parallel()
	for mode, want := range map[string]MessageState{"plain": MessageDead, "lease": MessageDead, "external": MessageUncertain} {
		withInbox(t, true, func(t *testing.T, f *inboxFixture) {
			source := newFakeSource(t)
			source.publish("before", 12, Envelope{})
			source.publish("poison", 1, Envelope{Message: Message{CorrelationID: "order-7"}})
			source.publish("after", 18, Envelope{})
			crashes := f.restartUntilEmpty(mode, source, func(crash func()) Handler {
				return func(ctx context.Context, w *Work) ([]byte, error) {
					assert.Equal(t, mode == "plain", w.Grant == nil)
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
			require.Equal(t, []string{"poison0"}, source.keys("dead"))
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
	withInbox(t, true, func(t *testing.T, f *inboxFixture) {
		source, random, kills := newFakeSource(t), rand.New(rand.NewPCG(1, 2)), 0
		source.publish("m", 240, Envelope{})
		crashes := f.restartUntilEmpty("c", source, func(crash func()) Handler {
			kills++
			var remaining atomic.Int64
			if kills <= 20 {
				remaining.Store(2 + random.Int64N(8))
			}
			return func(ctx context.Context, w *Work) ([]byte, error) {
				time.Sleep(time.Second)
				if remaining.Add(-1) == 0 {
					crash()
				}
				return countMessage(ctx, w)
			}
		})
		require.Equal(t, 20, crashes)
		require.Equal(t, "240", f.value("count"))
		require.Empty(t, source.keys("dead"))
	})
}

func TestOnlyRedeliveriesCostAnExtraWrite(t *testing.T) {
	withInbox(t, true, func(t *testing.T, f *inboxFixture) {
		var calls []string
		c := f.Consumer("c", WithObserver(func(d Decision) { calls = append(calls, d.Key+" "+d.Call) }))
		source := newFakeSource(t)
		source.publish("new", 1, Envelope{OrderKey: "k"})
		source.publish("again", 1, Envelope{OrderKey: "k", Redelivered: true})
		source.publish("new", 1, Envelope{OrderKey: "k", Redelivered: true})
		runUntilEmpty(t, c, source, countMessage)
		source.publish("off", 1, Envelope{Redelivered: true})
		runUntilEmpty(t, c, source, countMessage, WithMaxCrashes(0))
		require.Equal(t, []string{"new0 process", "again0 begin", "again0 complete", "new0 begin", "off0 process"}, calls)
	})
}

// A consumer without a lease never asked for one, so losing it must not cancel the handler.
func TestRedeliveredHandlerOutlivesAClusterOutage(t *testing.T) {
	withInbox(t, true, func(t *testing.T, f *inboxFixture) {
		source, runs := newFakeSource(t), 0
		source.publish("m", 1, Envelope{Redelivered: true})
		runUntilEmpty(t, f.Consumer("c"), source, func(ctx context.Context, w *Work) ([]byte, error) {
			runs++
			f.stopServing()
			defer f.serve()
			assert.NoError(t, simulateWork(ctx, 2*gracePeriod))
			return countMessage(ctx, w)
		})
		require.Equal(t, 1, runs)
		require.Equal(t, "1", f.value("count"))
	})
}

// suspectScript is a store in which the keys that start with "suspect" have lost attempts.
type suspectScript struct {
	lost uint64
	work func(ctx context.Context, key string) error

	mu      sync.Mutex
	running int
	alone   map[string]bool // for each suspect whose handler has started
}

func (x *suspectScript) newTask(m Message, s store.Supervisor) store.Task {
	return func(ctx context.Context) store.Result {
		suspect := strings.HasPrefix(m.Key, "suspect")
		if suspect && s.Admit(store.History{Lost: x.lost}) != nil {
			return store.Result{Action: store.Wait, Delay: time.Hour}
		}
		x.mu.Lock()
		x.running++
		if suspect {
			x.alone[m.Key] = s.Alone() && x.running == 1
		}
		x.mu.Unlock()
		err := x.work(ctx, m.Key)
		x.mu.Lock()
		defer x.mu.Unlock()
		if x.running--; s.Alone() && x.running > 0 {
			x.alone[m.Key] = false
		}
		if err != nil {
			return store.Result{Action: store.Wait, Err: err}
		}
		return store.Result{Action: store.Ack, Applied: true}
	}
}

func (x *suspectScript) started() map[string]bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return maps.Clone(x.alone)
}

func takeByPrefix(durations map[string]time.Duration) func(context.Context, string) error {
	return func(ctx context.Context, key string) error {
		return simulateWork(ctx, durations[strings.TrimRight(key, "0123456789")])
	}
}

func TestSuspectsTakeTurnsWithABacklog(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		x := &suspectScript{lost: 1, alone: map[string]bool{},
			work: takeByPrefix(map[string]time.Duration{"suspect": 10 * time.Second, "m": time.Second})}
		f.publish("suspect", 10, Envelope{})
		f.publish("m", 5000, Envelope{})
		f.startWith(x.newTask)
		f.advance(111 * time.Second)
		require.Len(t, x.started(), 10)
		require.NotContains(t, fmt.Sprint(x.started()), "false")
		require.Greater(t, len(f.keys("ack")), 500)
	})
}

func TestHungHandlerDelaysSuspectsForABoundedTime(t *testing.T) {
	for lost, patience := range map[uint64]time.Duration{1: time.Minute, 3: 4 * time.Minute} {
		withRunFixture(t, func(t *testing.T, f *runFixture) {
			x := &suspectScript{lost: lost, alone: map[string]bool{},
				work: takeByPrefix(map[string]time.Duration{"hung": time.Hour, "suspect": time.Second})}
			f.publish("hung", 1, Envelope{})
			f.startWith(x.newTask)
			f.publish("suspect", 10, Envelope{})
			f.advance(patience - time.Second)
			require.Empty(t, x.started())
			f.advance(12 * time.Second)
			require.Len(t, f.keys("ack"), 10)
			require.NotContains(t, fmt.Sprint(x.started()), "true", "a crash must not count against these messages")
		})
	}
}

func TestOneSuspectRunsAtATimeAcrossConsumers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := &suspectScript{lost: 1, alone: map[string]bool{},
			work: takeByPrefix(map[string]time.Duration{"suspect-a": time.Second, "suspect-b": time.Second})}
		turn := withSuspectTurn(make(semaphore, 1))
		var fixtures []*runFixture
		for _, prefix := range []string{"suspect-a", "suspect-b"} {
			f := newRunFixture(t)
			f.publish(prefix, 3, Envelope{})
			f.startWith(x.newTask, turn)
			fixtures = append(fixtures, f)
		}
		time.Sleep(7 * time.Second)
		require.False(t, slices.ContainsFunc(fixtures, func(f *runFixture) bool { return f.stop() != nil || !f.empty() }))
		require.NotContains(t, fmt.Sprint(x.started()), "false")
	})
}

func TestShutdownReleasesWaitingSuspects(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		x := &suspectScript{lost: 1, alone: map[string]bool{}, work: takeByPrefix(map[string]time.Duration{"suspect": time.Hour})}
		f.publish("suspect", 5, Envelope{})
		f.startWith(x.newTask)
		require.NoError(t, f.stop())
		require.Len(t, x.started(), 1)
		require.Len(t, f.keys("release"), 5)
	})
}

func TestHungSuspectDelaysOtherMessagesForABoundedTime(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		x := &suspectScript{lost: 1, alone: map[string]bool{}, work: takeByPrefix(map[string]time.Duration{"suspect": time.Hour})}
		f.publish("suspect", 1, Envelope{})
		f.startWith(x.newTask)
		f.publish("m", 10, Envelope{})
		f.advance(5*time.Minute - time.Second)
		require.Empty(t, f.keys("ack"))
		f.advance(time.Second)
		require.Len(t, f.keys("ack"), 10)
		f.advance(time.Hour)
		require.True(t, f.empty())
	})
}

func TestRunSetsAsideAMessageThatFailsOnceBeforeEachCrash(t *testing.T) {
	withInbox(t, true, func(t *testing.T, f *inboxFixture) {
		source := newFakeSource(t)
		source.publish("poison", 1, Envelope{})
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
		require.Len(t, source.keys("dead"), 1)
	})
}
