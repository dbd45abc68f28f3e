package client

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRunReceivesNoMoreMessagesThanItCanStart(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.publish("m", 100, Envelope{})
		f.start(attemptsTake(time.Second, attemptSucceeded), WithConcurrency(4))
		for second := range 25 {
			require.Equal(t, 4, f.held())
			require.Len(t, f.keys("ack"), 4*second)
			f.advance(time.Second)
		}
		require.True(t, f.empty())
	})
}

func TestRunStopsReceivingAtPendingLimits(t *testing.T) {
	for name, test := range map[string]struct {
		limit RunOption
		held  int
	}{
		"count":             {WithMaxPending(7), 7},
		"bytes":             {WithMaxPendingBytes(5000), 5},
		"oversized message": {WithMaxPendingBytes(10), 1},
	} {
		t.Run(name, func(t *testing.T) {
			withRunFixture(t, func(t *testing.T, f *runFixture) {
				f.publish("m", 20, Envelope{Message: Message{Body: make([]byte, 1000)}})
				f.start(failOnce, WithConcurrency(1), test.limit)
				require.Equal(t, test.held, f.held())
				f.advance(time.Minute)
				require.True(t, f.empty())
			})
		})
	}
}

func failOnce(_ context.Context, _ string, n int) disposition {
	if n == 1 {
		return attemptFailed
	}
	return attemptSucceeded
}

func TestRunDoesNotLetFailingMessagesStarveHealthyOnes(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.publish("bad", 1000, Envelope{})
		f.publish("bad-ordered", 1000, Envelope{OrderKey: "k"})
		f.start(func(ctx context.Context, key string, n int) disposition {
			if strings.HasPrefix(key, "bad") {
				return attemptsTake(10*time.Second, attemptFailed)(ctx, key, n)
			}
			return attemptSucceeded
		})
		f.advance(6 * time.Minute)
		f.publish("good", 100, Envelope{})
		f.advance(0)
		require.Len(t, f.keys("ack"), 100)
		require.Equal(t, 2000, f.held())
	})
}

func TestRunDoesNotLetABacklogStarveRetries(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.publish("m", 100, Envelope{})
		f.start(func(ctx context.Context, key string, n int) disposition {
			time.Sleep(time.Second)
			return failOnce(ctx, key, n)
		}, WithConcurrency(1))
		f.advance(5 * time.Second)
		require.Contains(t, f.keys("ack"), "m0")
	})
}

func TestRunKeepsOrderAcrossRetries(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.publish("m", 3, Envelope{OrderKey: "k"})
		f.start(failOnce)
		f.advance(3 * time.Second)
		require.Equal(t, []string{"m0", "m0", "m1", "m1", "m2", "m2"}, f.keys("attempt"))
	})
}

func TestRunQueuesRedeliveriesBehindARunningHandler(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.publish("m", 3, Envelope{OrderKey: "k"})
		f.start(attemptsTake(time.Minute, attemptSucceeded))
		f.rebalance()
		f.advance(time.Second)
		require.Equal(t, []string{"m0"}, f.keys("attempt"))
		f.advance(time.Hour)
		require.Equal(t, []string{"m1", "m2"}, f.keys("release"))
		require.Equal(t, []string{"m0", "m0", "m1", "m2"}, f.keys("attempt"))
	})
}

func TestRunReleasesMessagesThatAreRevokedDuringBackoff(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.publish("m", 2, Envelope{OrderKey: "k"})
		f.start(failOnce)
		f.rebalance()
		f.advance(0)
		require.Equal(t, []string{"m0", "m1"}, f.keys("release"))
	})
}

func TestRunSendsHeartbeatsForEveryHeldMessage(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.delayCalls(time.Hour, "dead")
		f.publish("ordered", 2, Envelope{HeartbeatInterval: time.Second, OrderKey: "k"})
		f.publish("waiting", 1, Envelope{HeartbeatInterval: time.Second})
		f.publish("invalid", 1, Envelope{HeartbeatInterval: time.Second, Invalid: errInjected})
		f.start(func(ctx context.Context, key string, _ int) disposition {
			if key == "ordered0" {
				<-ctx.Done()
			}
			return disposition{action: actionWait, delay: time.Hour}
		})
		beats := func(key string) int { return strings.Count(fmt.Sprint(f.keys("heartbeat")), key) }
		f.advance(time.Minute)
		for _, key := range []string{"ordered0", "ordered1", "waiting0", "invalid0"} {
			require.Equal(t, 60, beats(key), key)
		}
		f.cancel()
		f.advance(10 * time.Second)
		require.Equal(t, 70, beats("ordered0"), "heartbeats continue during the drain")
		require.Equal(t, 60, beats("waiting0"))
	})
}

func TestRunConfirmsDeadLetterBeforeAck(t *testing.T) {
	for name, result := range map[string]disposition{
		"rejected":  {action: actionDeadLetter, err: ErrDead},
		"uncertain": {action: actionUncertain, err: ErrUncertain},
	} {
		t.Run(name, func(t *testing.T) {
			withRunFixture(t, func(t *testing.T, f *runFixture) {
				recovery := time.Now().Add(time.Hour)
				f.fault = func(_ context.Context, call, _ string) error {
					if call == "dead" && time.Now().Before(recovery) {
						return errInjected
					}
					return nil
				}
				f.publish("m", 2, Envelope{OrderKey: "k"})
				f.start(attemptsTake(0, result))
				f.advance(59 * time.Minute)
				require.Empty(t, f.keys("ack"))
				require.Equal(t, []string{"m0"}, f.keys("attempt"))
				f.advance(2 * time.Minute)
				require.Equal(t, []string{"m0", "m1"}, f.keys("dead"))
				require.True(t, f.empty())
			})
		})
	}
}

func TestRunContinuesWhileDeadLettersHang(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.delayCalls(time.Hour, "dead")
		f.publish("invalid", 300, Envelope{Invalid: errInjected})
		f.publish("good", 10, Envelope{})
		f.start(attemptsTake(0, attemptSucceeded))
		require.Len(t, f.keys("ack"), 10)
		require.NoError(t, f.stop())
		require.ElementsMatch(t, f.keys("attempt"), f.keys("ack"))
	})
}

func TestRunContinuesWhileAcksHang(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.delayCalls(time.Hour, "ack", "close")
		f.publish("m", 400, Envelope{OrderKey: "k"})
		f.start(attemptsTake(0, attemptSucceeded), WithMaxPending(300), WithDrainTimeout(time.Second))
		require.Len(t, f.keys("attempt"), 300)
		start := time.Now()
		require.NoError(t, f.stop())
		require.Equal(t, time.Second+2*brokerShutdownTimeout, time.Since(start))
	})
}

func TestRunDrainsRunningHandlersAtShutdown(t *testing.T) {
	succeedLate := func(ctx context.Context, _ string, _ int) disposition {
		<-ctx.Done()
		time.Sleep(time.Minute)
		return attemptSucceeded
	}
	for name, test := range map[string]struct {
		script          attemptScript
		takes           time.Duration
		acked, released string
	}{
		"handler succeeds":                   {attemptsTake(time.Second, attemptSucceeded), time.Second, "m0", "m1 m2"},
		"handler fails":                      {attemptsTake(time.Second, attemptFailed), time.Second, "", "m0 m1 m2"},
		"handler is cancelled":               {attemptsTake(time.Hour, attemptSucceeded), time.Minute, "", "m0 m1 m2"},
		"handler succeeds after the timeout": {succeedLate, 2 * time.Minute, "m0", "m1 m2"},
		"message is in backoff":              {failOnce, 0, "", "m0 m1 m2"},
	} {
		t.Run(name, func(t *testing.T) {
			withRunFixture(t, func(t *testing.T, f *runFixture) {
				f.publish("m", 3, Envelope{OrderKey: "k"})
				f.start(test.script, WithDrainTimeout(time.Minute))
				start := time.Now()
				require.NoError(t, f.stop())
				require.Equal(t, test.takes, time.Since(start))
				require.Equal(t, []string{"m0"}, f.keys("attempt"))
				require.Equal(t, test.acked, strings.Join(f.keys("ack"), " "))
				require.Equal(t, test.released, strings.Join(f.keys("release"), " "))
				require.Len(t, f.keys("close"), 1)
			})
		})
	}
}

func TestRunReleasesMessagesOnlyAfterTheLastReceiveReturns(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.fault = func(_ context.Context, call, _ string) error {
			if call == "receive" {
				time.Sleep(time.Second)
			}
			return nil
		}
		f.publish("early", 1, Envelope{})
		f.start(failOnce)
		f.advance(time.Second)
		f.cancel()
		f.publish("late", 1, Envelope{})
		f.advance(0)
		require.Empty(t, f.keys("release"))
		require.NoError(t, f.stop())
		require.ElementsMatch(t, []string{"early0", "late0"}, f.keys("release"))
	})
}

func TestRunReturnsSourceErrors(t *testing.T) {
	for _, failing := range []string{"open", "receive"} {
		withRunFixture(t, func(t *testing.T, f *runFixture) {
			f.fault = func(_ context.Context, call, _ string) error {
				if call == failing {
					return errInjected
				}
				return nil
			}
			f.start(failOnce)
			<-f.done
			require.ErrorIs(t, f.err, errInjected)
		})
	}
}

func TestRunThrottlesWarnings(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		var output bytes.Buffer
		f.logger = slog.New(slog.NewTextHandler(&output, nil))
		f.publish("m", 100, Envelope{})
		f.start(attemptsTake(0, attemptFailed))
		f.advance(time.Minute)
		require.NoError(t, f.stop())
		require.Equal(t, 2, strings.Count(output.String(), "\n"))
		require.Contains(t, output.String(), `err="injected failure" suppressed=5999`)
	})
}
