package nodetest

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/idempotent"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
	"github.com/kvonce/kvonce/client/internal/testclient"
)

// withSlowWrites runs a test for several delays, before and after each write is applied.
func withSlowWrites(t *testing.T, test func(t *testing.T, f *inboxFixture, delay time.Duration)) {
	for _, delay := range []time.Duration{3 * time.Second, 6 * time.Second, 9 * time.Second} {
		for _, place := range []string{"request", "response"} {
			t.Run(fmt.Sprint(place, " waits ", delay), func(t *testing.T) {
				withInbox(t, func(t *testing.T, f *inboxFixture) {
					map[string]*atomic.Int64{"request": &f.queueTime, "response": &f.responseTime}[place].Store(int64(delay))
					test(t, f, delay)
				})
			})
		}
	}
}

// otherWorker returns a consumer of another client.
func (f *inboxFixture) otherWorker(options ...ConsumerOption) *Consumer {
	c := f.connect()
	f.t.Cleanup(testclient.DriverOf(c).Stop)
	return c.Consumer("c", options...)
}

func countingCalls(call string, count *atomic.Int64) ConsumerOption {
	return WithObserver(func(d Decision) {
		if d.Call == call {
			count.Add(1)
		}
	})
}

func TestHandleRunsEachHandlerOnceWhileWritesAreSlow(t *testing.T) {
	withSlowWrites(t, func(t *testing.T, f *inboxFixture, _ time.Duration) {
		const messages = 24
		var runs atomic.Int64
		var calls sync.WaitGroup
		for range 3 {
			worker := f.otherWorker()
			for i := range messages {
				calls.Go(func() {
					_, err := worker.Handle(within(t, 2*time.Minute), Message{Key: strconv.Itoa(i)}, countingRuns(&runs, time.Second))
					assert.NoError(t, err)
				})
			}
		}
		calls.Wait()
		require.EqualValues(t, messages, runs.Load())
		require.Equal(t, strconv.Itoa(messages), f.value("count"))
		require.LessOrEqual(t, strings.Count(f.log.String(), "level=WARN"), 3, f.log.String())
	})
}

func TestRunRunsEachHandlerOnceWhileWritesAreSlow(t *testing.T) {
	withSlowWrites(t, func(t *testing.T, f *inboxFixture, _ time.Duration) {
		const messages = 8
		var runs atomic.Int64
		ctx, stop := context.WithCancel(t.Context())
		var workers sync.WaitGroup
		var sources []*sourcetest.Broker
		for range 3 {
			worker, source := f.otherWorker(), sourcetest.New(t)
			source.Publish("m", messages, Envelope{})
			sources = append(sources, source)
			workers.Go(func() { assert.NoError(t, worker.Run(ctx, source, countingRuns(&runs, time.Second))) })
		}
		for _, source := range sources {
			assert.Eventually(t, source.Empty, 2*time.Minute, time.Second)
		}
		stop()
		workers.Wait()
		require.EqualValues(t, messages, runs.Load())
		require.Equal(t, strconv.Itoa(messages), f.value("count"))
	})
}

func TestRenewedVisibleLeaseGrowsWhileWritesAreSlow(t *testing.T) {
	for name, kind := range map[string]ConsumerOption{
		"visible": WithExtension(), "external": WithExternal(time.Hour), "at most once": WithExternal(0),
	} {
		t.Run(name, func(t *testing.T) {
			withSlowWrites(t, func(t *testing.T, f *inboxFixture, _ time.Duration) {
				var runs atomic.Int64
				var calls sync.WaitGroup
				handler := func(ctx context.Context, _ *Work) ([]byte, error) {
					runs.Add(1)
					return nil, sourcetest.Work(ctx, 30*time.Second)
				}
				for range 3 {
					worker := f.otherWorker(WithLease(10*time.Second), WithExtension(), kind)
					calls.Go(func() { assert.True(t, redeliverUntilAcked(within(t, 5*time.Minute), worker, payment, handler).acked) })
				}
				calls.Wait()
				require.EqualValues(t, 1, runs.Load())
			})
		})
	}
}

// The first request can run out of time while the client learns the delay.
func TestMiddlewareServesARetryWhileWritesAreSlow(t *testing.T) {
	withSlowWrites(t, func(t *testing.T, f *inboxFixture, _ time.Duration) {
		runs := 0
		keys := idempotent.New(f.Client, "shop", func(*http.Request) string { return "tenant" })
		shop := keys.Wrap(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			runs++
			w.WriteHeader(http.StatusCreated)
		}))
		post := func() int {
			request, response := httptest.NewRequest(http.MethodPost, "/charges", nil), httptest.NewRecorder()
			request.Header.Set("Idempotency-Key", "charge-1")
			shop.ServeHTTP(response, request)
			return response.Code
		}
		require.Contains(t, []int{http.StatusCreated, http.StatusServiceUnavailable}, post())
		require.Equal(t, http.StatusCreated, post())
		require.Equal(t, 1, runs)
	})
}

func TestLockIsKeptAndHandedOverWhileWritesAreSlow(t *testing.T) {
	withSlowWrites(t, func(t *testing.T, f *inboxFixture, _ time.Duration) {
		var holders sync.WaitGroup
		for range 3 {
			holders.Go(func() {
				lock, err := f.Lock(within(t, 5*time.Minute), "l")
				if assert.NoError(t, err) {
					assert.NoError(t, sourcetest.Work(lock.Context(), 3*DefaultLockTTL))
					assert.NoError(t, lock.Unlock(t.Context()))
				}
			})
		}
		holders.Wait()
		require.NoError(t, f.Close(t.Context()))
	})
}

func TestLongHandlerKeepsItsMessageWhileWritesAreSlow(t *testing.T) {
	withSlowWrites(t, func(t *testing.T, f *inboxFixture, _ time.Duration) {
		var runs atomic.Int64
		var calls sync.WaitGroup
		for range 2 {
			worker := f.otherWorker()
			calls.Go(func() {
				assert.True(t, redeliverUntilAcked(within(t, 5*time.Minute), worker, payment, countingRuns(&runs, 90*time.Second)).acked)
			})
		}
		calls.Wait()
		require.EqualValues(t, 1, runs.Load())
	})
}

// A renewal for each message would cost a third of an overloaded cluster's throughput.
func TestLaterMessagesNeedNoRenewalWhileWritesAreSlow(t *testing.T) {
	withSlowWrites(t, func(t *testing.T, f *inboxFixture, _ time.Duration) {
		var renewals atomic.Int64
		c := f.Consumer("c", countingCalls("extend", &renewals))
		for i := range 4 {
			require.NoError(t, handleOnce(within(t, time.Minute), c, Message{Key: strconv.Itoa(i)}, countMessage).err)
		}
		require.EqualValues(t, 1, renewals.Load())
	})
}

func TestFailureWithoutALeaseIsRecordedWhileWritesAreSlow(t *testing.T) {
	withSlowWrites(t, func(t *testing.T, f *inboxFixture, delay time.Duration) {
		c := f.Consumer("c", WithoutLease())
		start := time.Now()
		require.ErrorIs(t, handleOnce(within(t, time.Minute), c, payment, returning(errInjected)).err, errInjected)
		require.Less(t, time.Since(start), 3*delay)
		time.Sleep(delay)
		require.EqualValues(t, 1, f.record(c).Failures)
	})
}

func TestDefaultLeaseIsShortAgainAfterAnOverload(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		var renewals atomic.Int64
		c := f.Consumer("c", countingCalls("extend", &renewals))
		f.queueTime.Store(int64(12 * time.Second))
		outliveTheOverload := func() {
			f.queueTime.Store(0)
			require.Greater(t, f.record(c).Lease, 6*defaultLease)
			require.LessOrEqual(t, f.record(c).Lease, maxGrownLease)
			time.Sleep(time.Minute)
			require.LessOrEqual(t, f.record(c).Lease, defaultLease)
		}
		require.NoError(t, handleOnce(within(t, 5*time.Minute), c, payment, preceded(outliveTheOverload, countMessage)).err)
		require.Less(t, renewals.Load(), int64(time.Minute/(defaultLease/3)))
	})
}

func TestLongerLeaseStaysWithinTheClustersMaximum(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.set("inbox_lease_ms", 1000)
		f.set("inbox_lease_max_ms", 10_000)
		f.queueTime.Store(int64(6 * time.Second))
		require.NoError(t, handleOnce(within(t, time.Minute), f.Consumer("c"), payment, countMessage).err)

		var begins atomic.Int64
		next := f.Consumer("c", countingCalls("begin", &begins))
		require.NoError(t, handleOnce(within(t, time.Minute), next, Message{Key: "next"}, countMessage).err)
		require.EqualValues(t, 1, begins.Load(), "the client knows the maximum")
	})
}

func TestHandlerDoesNotStartIfTheDeadlinePassesDuringTheRenewal(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		var runs atomic.Int64
		c := f.Consumer("c")
		f.queueTime.Store(int64(3 * time.Second))
		out := handleOnce(within(t, 4*time.Second), c, payment, countingRuns(&runs, 0))
		requireNotApplied(t, context.DeadlineExceeded, out.err)
		require.Zero(t, runs.Load())
		require.Equal(t, MessageReleased, f.record(c).State)
	})
}

// The operator has paused the consumer, and seen the lease expire.
func TestLateGrantStartsNoHandlerDuringAPause(t *testing.T) {
	for _, pause := range []string{"consumer", "all"} {
		withInbox(t, func(t *testing.T, f *inboxFixture) {
			var runs atomic.Int64
			var worker sync.WaitGroup
			f.responseTime.Store(int64(8 * time.Second))
			worker.Go(func() {
				out := handleOnce(within(t, time.Minute), f.Consumer("c"), payment, countingRuns(&runs, 0))
				assert.ErrorIs(t, out.err, ErrPaused, pause)
			})
			time.Sleep(time.Second)
			f.responseTime.Store(0)
			if pause == "all" {
				succeeds(t)(f.Inbox().PauseAll(t.Context()))
			} else {
				succeeds(t)(f.Inbox().Pause(t.Context(), "c"))
			}
			worker.Wait()
			require.Zero(t, runs.Load(), pause)
		})
	}
}

func TestIdleClientForgetsAnOverload(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c := f.Consumer("c")
		f.queueTime.Store(int64(9 * time.Second))
		require.NoError(t, handleOnce(t.Context(), c, Message{Key: "slow"}, countMessage).err)
		f.queueTime.Store(0)
		time.Sleep(2 * time.Minute)
		checkLease := func() { require.LessOrEqual(t, f.record(c).Lease, defaultLease) }
		require.NoError(t, handleOnce(t.Context(), c, payment, preceded(checkLease, countMessage)).err)
	})
}

// Each of its polls would run the handler.
func TestHandleWithoutALeaseDoesNotWaitForALongLease(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		_, _, err := f.Consumer("c", WithLease(maxGrownLease)).Begin(t.Context(), payment)
		require.NoError(t, err)
		var runs int
		out := handleOnce(t.Context(), f.Consumer("c", WithoutLease()), payment, preceded(func() { runs++ }, returning(errInjected)))
		require.ErrorIs(t, out.err, ErrInProgress)
		require.Equal(t, 1, runs)
	})
}

// Without the entity's lease, the next message would overtake this one, and make it stale.
func TestLateVisibleGrantIsKeptIfItsRenewalArrivesInTime(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c := f.Consumer("c", WithLease(10*time.Second), WithExtension(), WithExternal(time.Hour))
		f.store("registers", "the client")
		f.responseTime.Store(int64(5500 * time.Millisecond))
		time.AfterFunc(time.Second, func() { f.responseTime.Store(int64(time.Second)) })
		var runs atomic.Int64
		var calls sync.WaitGroup
		for _, m := range []Message{{Key: "a", Entity: "e", Sequence: 1}, {Key: "b", Entity: "e", Sequence: 2}} {
			calls.Go(func() { redeliverUntilAcked(within(t, time.Minute), c, m, countingRuns(&runs, 0)) })
			time.Sleep(6 * time.Second)
		}
		calls.Wait()
		require.EqualValues(t, 2, runs.Load())
	})
}

func TestStoppedRunDoesNotReplaceALateGrant(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		var begins atomic.Int64
		c := f.Consumer("c", WithLease(shortLease), WithExternal(0), countingCalls("begin", &begins))
		source := sourcetest.New(t)
		source.Publish("m", 1, Envelope{})
		f.store("registers", "the client")
		f.queueTime.Store(int64(shortLease - 100*time.Millisecond))
		require.NoError(t, c.Run(within(t, 100*time.Millisecond), source, countMessage))
		require.EqualValues(t, 1, begins.Load())
	})
}

func TestLastingLatencyDoesNotLimitConcurrentHandles(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		const callers, rounds, latency = 200, 20, 300 * time.Millisecond
		c := f.Consumer("c")
		for _, key := range []string{"registers", "fast"} {
			f.queueTime.Store(int64(time.Millisecond))
			require.NoError(t, handleOnce(t.Context(), c, Message{Key: key}, returning(nil)).err)
		}
		f.queueTime.Store(int64(latency))
		start := time.Now()
		var calls sync.WaitGroup
		for caller := range callers {
			calls.Go(func() {
				for round := range rounds {
					_, err := c.Handle(t.Context(), Message{Key: fmt.Sprint(caller, "/", round)}, returning(nil))
					assert.NoError(t, err)
				}
			})
		}
		calls.Wait()
		const unlimited = rounds * 2 * latency
		require.Less(t, time.Since(start), unlimited*3/2)
	})
}

func TestSlowGrantsWithoutABacklogDelayNoCall(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c := f.Consumer("c")
		f.queueTime.Store(int64(1200 * time.Millisecond))
		require.NoError(t, handleOnce(t.Context(), c, payment, countMessage).err)
		var calls sync.WaitGroup
		for i := range 100 {
			calls.Go(func() {
				_, err := c.Handle(within(t, 2*time.Second), Message{Key: strconv.Itoa(i)}, countMessage)
				assert.NoError(t, err)
			})
		}
		calls.Wait()
	})
}
