package consume_test

import (
	"bytes"
	"context"
	"fmt"
	. "github.com/kvonce/kvonce/client/consume"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/sourcetest"
)

func TestRunReceivesNoMoreMessagesThanItCanStart(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("m", 100, Envelope{})
		f.start(attemptsTake(time.Second, attemptSucceeded), WithConcurrency(4))
		for second := range 25 {
			require.Equal(t, 4, f.Held())
			require.Len(t, f.Keys("ack"), 4*second)
			f.advance(time.Second)
		}
		require.True(t, f.Empty())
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
				f.Publish("m", 20, Envelope{Message: Message{Body: make([]byte, 1000)}})
				f.start(failOnce, WithConcurrency(1), test.limit)
				require.Equal(t, test.held, f.Held())
				f.advance(time.Minute)
				require.True(t, f.Empty())
			})
		})
	}
}

func failOnce(_ context.Context, _ string, n int) Attempt {
	if n == 1 {
		return attemptFailed
	}
	return attemptSucceeded
}

func TestRunDoesNotLetFailingMessagesStarveHealthyOnes(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("bad", 1000, Envelope{})
		f.Publish("bad-ordered", 1000, Envelope{OrderKey: "k"})
		f.start(func(ctx context.Context, key string, n int) Attempt {
			if strings.HasPrefix(key, "bad") {
				return attemptsTake(10*time.Second, attemptFailed)(ctx, key, n)
			}
			return attemptSucceeded
		})
		f.advance(6 * time.Minute)
		f.Publish("good", 100, Envelope{})
		f.advance(0)
		require.Len(t, f.Keys("ack"), 100)
		require.Equal(t, 2000, f.Held())
	})
}

func TestRunDoesNotLetABacklogStarveRetries(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("m", 100, Envelope{})
		f.start(func(ctx context.Context, key string, n int) Attempt {
			time.Sleep(time.Second)
			return failOnce(ctx, key, n)
		}, WithConcurrency(1))
		f.advance(5 * time.Second)
		require.Contains(t, f.Keys("ack"), "m0")
	})
}

func TestRunKeepsOrderAcrossRetries(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("m", 3, Envelope{OrderKey: "k"})
		f.start(failOnce)
		f.advance(3 * time.Second)
		require.Equal(t, []string{"m0", "m0", "m1", "m1", "m2", "m2"}, f.Keys("attempt"))
	})
}

func TestRunQueuesRedeliveriesBehindARunningHandler(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("m", 3, Envelope{OrderKey: "k"})
		f.start(attemptsTake(time.Minute, attemptSucceeded))
		f.Rebalance()
		f.advance(time.Second)
		require.Equal(t, []string{"m0"}, f.Keys("attempt"))
		f.advance(time.Hour)
		require.Equal(t, []string{"m1", "m2"}, f.Keys("release"))
		require.Equal(t, []string{"m0", "m0", "m1", "m2"}, f.Keys("attempt"))
	})
}

func TestRunReleasesMessagesThatAreRevokedDuringBackoff(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("m", 2, Envelope{OrderKey: "k"})
		f.start(failOnce)
		f.Rebalance()
		f.advance(0)
		require.Equal(t, []string{"m0", "m1"}, f.Keys("release"))
	})
}

func TestRunSendsHeartbeatsForEveryHeldMessage(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.delayCalls(time.Hour, "dead")
		f.Publish("ordered", 2, Envelope{HeartbeatInterval: time.Second, OrderKey: "k"})
		f.Publish("waiting", 1, Envelope{HeartbeatInterval: time.Second})
		f.Publish("invalid", 1, Envelope{HeartbeatInterval: time.Second, Invalid: errInjected})
		f.start(func(ctx context.Context, key string, _ int) Attempt {
			if key == "ordered0" {
				<-ctx.Done()
			}
			return Attempt{Action: ActionWait, Delay: time.Hour}
		})
		beats := func(key string) int { return strings.Count(fmt.Sprint(f.Keys("heartbeat")), key) }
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
	for name, result := range map[string]Attempt{
		"rejected":  {Action: ActionDeadLetter, Err: ErrDead},
		"uncertain": {Action: ActionUncertain, Err: ErrUncertain},
	} {
		t.Run(name, func(t *testing.T) {
			withRunFixture(t, func(t *testing.T, f *runFixture) {
				recovery := time.Now().Add(time.Hour)
				f.Fault = func(_ context.Context, call, _ string) error {
					if call == "dead" && time.Now().Before(recovery) {
						return errInjected
					}
					return nil
				}
				f.Publish("m", 2, Envelope{OrderKey: "k"})
				f.start(attemptsTake(0, result))
				f.advance(59 * time.Minute)
				require.Empty(t, f.Keys("ack"))
				require.Equal(t, []string{"m0"}, f.Keys("attempt"))
				f.advance(2 * time.Minute)
				require.Equal(t, []string{"m0", "m1"}, f.Keys("dead"))
				require.True(t, f.Empty())
			})
		})
	}
}

func TestRunContinuesWhileDeadLettersHang(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.delayCalls(time.Hour, "dead")
		f.Publish("invalid", 300, Envelope{Invalid: errInjected})
		f.Publish("good", 10, Envelope{})
		f.start(attemptsTake(0, attemptSucceeded))
		require.Len(t, f.Keys("ack"), 10)
		require.NoError(t, f.stop())
		require.ElementsMatch(t, f.Keys("attempt"), f.Keys("ack"))
	})
}

func TestRunContinuesWhileAcksHang(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.delayCalls(time.Hour, "ack", "close")
		f.Publish("m", 400, Envelope{OrderKey: "k"})
		f.start(attemptsTake(0, attemptSucceeded), WithMaxPending(300), WithDrainTimeout(time.Second))
		require.Len(t, f.Keys("attempt"), 300)
		start := time.Now()
		require.NoError(t, f.stop())
		require.Equal(t, time.Second+2*BrokerShutdownTimeout, time.Since(start))
	})
}

func TestRunDrainsRunningHandlersAtShutdown(t *testing.T) {
	succeedLate := func(ctx context.Context, _ string, _ int) Attempt {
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
				f.Publish("m", 3, Envelope{OrderKey: "k"})
				f.start(test.script, WithDrainTimeout(time.Minute))
				start := time.Now()
				require.NoError(t, f.stop())
				require.Equal(t, test.takes, time.Since(start))
				require.Equal(t, []string{"m0"}, f.Keys("attempt"))
				require.Equal(t, test.acked, strings.Join(f.Keys("ack"), " "))
				require.Equal(t, test.released, strings.Join(f.Keys("release"), " "))
				require.Len(t, f.Keys("close"), 1)
			})
		})
	}
}

func TestRunReleasesMessagesOnlyAfterTheLastReceiveReturns(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Fault = func(_ context.Context, call, _ string) error {
			if call == "receive" {
				time.Sleep(time.Second)
			}
			return nil
		}
		f.Publish("early", 1, Envelope{})
		f.start(failOnce)
		f.advance(time.Second)
		f.cancel()
		f.Publish("late", 1, Envelope{})
		f.advance(0)
		require.Empty(t, f.Keys("release"))
		require.NoError(t, f.stop())
		require.ElementsMatch(t, []string{"early0", "late0"}, f.Keys("release"))
	})
}

func TestRunReturnsSourceErrors(t *testing.T) {
	for _, failing := range []string{"open", "receive"} {
		withRunFixture(t, func(t *testing.T, f *runFixture) {
			f.Fault = func(_ context.Context, call, _ string) error {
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
		f.Publish("m", 100, Envelope{})
		f.start(attemptsTake(0, attemptFailed))
		f.advance(time.Minute)
		require.NoError(t, f.stop())
		require.Equal(t, 2, strings.Count(output.String(), "message failed; retrying"))
		require.Contains(t, output.String(), `err="injected failure" suppressed=5999`)
	})
}

func TestRunReturnsTypedSourceErrors(t *testing.T) {
	for _, failing := range []string{"open", "receive"} {
		misconfigured := &Error{Code: CodeInvalidOption, Outcome: NotApplied}
		for cause, want := range map[error]Code{errInjected: CodeUnavailable, misconfigured: CodeInvalidOption} {
			withRunFixture(t, func(t *testing.T, f *runFixture) {
				f.Fault = func(_ context.Context, call, _ string) error {
					if call == failing {
						return cause
					}
					return nil
				}
				f.start(attemptsTake(0, attemptSucceeded))
				var e *Error
				require.ErrorAs(t, f.stop(), &e)
				require.ErrorIs(t, e, cause)
				require.Equal(t, want, e.Code)
				require.Equal(t, NotApplied, e.Outcome)
			})
		}
	}
}

func TestRunReleasesRevokedMessageWhileItsEntityIsBusy(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		partition, revoke := context.WithCancel(t.Context())
		m := Message{Entity: "a"}
		f.Publish("first", 1, Envelope{Message: m})
		f.Publish("revoked", 2, Envelope{Message: m, OrderKey: "k", Ownership: partition})
		f.Publish("last", 1, Envelope{Message: m})
		f.Publish("unrelated", 1, Envelope{Message: Message{Entity: "b"}, OrderKey: "a"})
		f.start(attemptsTake(time.Minute, attemptSucceeded))
		revoke()
		f.advance(time.Second)
		require.Equal(t, []string{"revoked0", "revoked1"}, f.Keys("release"))
		require.ElementsMatch(t, []string{"first0", "unrelated0"}, f.Keys("attempt"))
		f.advance(2 * time.Minute)
		require.Contains(t, f.Keys("ack"), "last0")
	})
}

func TestStoreNeverSeesAnInvalidMessage(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("no entity", 1, Envelope{Message: Message{Sequence: 1}})
		f.Publish("fingerprint", 1, Envelope{Message: Message{Fingerprint: make([]byte, 65)}})
		f.start(attemptsTake(0, attemptSucceeded))
		require.ElementsMatch(t, []string{"no entity0", "fingerprint0"}, f.Keys("dead"))
		require.Empty(t, f.Keys("attempt"))
	})
}

// withoutKeyFor returns an envelope whose extraction asks for a retry during the next d.
func withoutKeyFor(d time.Duration) Envelope {
	registry := sourcetest.DownFor(d, fmt.Errorf("extract the message key: %w", RetryLater(errInjected)))
	return Envelope{Invalid: registry(""), HeartbeatInterval: time.Second, Extract: func() Envelope {
		message := Message{Key: "extracted", Entity: "account", Sequence: 1}
		return Envelope{Message: message, OrderKey: "customer", Invalid: registry("")}
	}}
}

func TestRunWaitsInOrderForAKeyFunctionThatAsksForARetry(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("malformed", 1, Envelope{Invalid: errInjected, Extract: withoutKeyFor(0).Extract})
		f.Publish("first", 1, withoutKeyFor(20*time.Second))
		f.Publish("later", 1, Envelope{Message: Message{Entity: "account", Sequence: 2}, HeartbeatInterval: time.Second})
		var monitor Monitor
		f.start(attemptsTake(time.Second, attemptSucceeded), WithMonitor(&monitor))
		f.advance(19 * time.Second)
		require.Equal(t, []string{"malformed0"}, f.Keys("dead"))
		require.Subset(t, f.Keys("heartbeat"), []string{"first0", "later0"})
		require.Equal(t, 19*time.Second, monitor.Status().Stalled)
		f.advance(time.Minute)
		require.Equal(t, []string{"extracted", "later0"}, f.Keys("attempt"))
		require.True(t, f.Empty())
	})
}

func TestRunUsesTheOrderKeyOfTheRepeatedExtraction(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("first", 1, withoutKeyFor(time.Second))
		f.Publish("later", 1, Envelope{OrderKey: "customer"})
		f.start(attemptsTake(20*time.Second, attemptSucceeded))
		f.advance(10 * time.Second)
		require.Equal(t, []string{"extracted"}, f.Keys("attempt"))
		f.advance(time.Minute)
		require.True(t, f.Empty())
	})
}

func TestRunReleasesAMessageThatWaitsForItsKey(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		f.Publish("m", 2, withoutKeyFor(time.Hour))
		f.start(failOnce)
		f.Rebalance()
		f.advance(time.Minute)
		require.Len(t, f.Keys("release"), 2)
		require.NoError(t, f.stop())
		require.Len(t, f.Keys("release"), 4)
		require.Empty(t, f.Keys("dead"))
	})
}
