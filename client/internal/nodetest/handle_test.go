package nodetest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestHandleRecordsSuccessAfterCancellation(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for mode, options := range allModes {
			ctx, cancel := context.WithCancel(t.Context())
			slowToStop := func() { cancel(); <-time.After(2 * grace.Period) }
			out := handleOnce(ctx, f.Consumer(mode, options...), payment, preceded(slowToStop, applying(OpIncrement(mode, 1))))
			require.True(t, out.acked, "%s: %v", mode, out.err)
			require.Equal(t, "1", f.value(mode))
		}
	})
}

func TestHandleGracePeriodIsBounded(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx, cancel := context.WithCancel(t.Context())
		var cancelled time.Time
		outage := func() { f.stopServing(); cancel(); cancelled = time.Now() }
		out := handleOnce(ctx, f.Consumer("c", externalMode...), payment, preceded(outage, returning(nil)))
		require.ErrorIs(t, out.err, context.Canceled)
		require.Positive(t, out.delay)
		require.Equal(t, grace.Period, time.Since(cancelled))
	})
}

func TestHandleWithoutLeaseNeedsOnlyOneInboxCall(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		var calls []string
		c := f.Consumer("c", WithoutLease(), WithMaxAttempts(3), WithObserver(func(d Decision) { calls = append(calls, d.Call) }))
		require.True(t, handleOnce(t.Context(), c, payment, returning(nil)).acked)
		require.Equal(t, []string{"process"}, calls)
	})
}

func TestHandleRetriesInterruptedExternalWork(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for name, interrupt := range map[string]func(ctx context.Context, shutDown func()) error{
			"shutdown":        func(_ context.Context, shutDown func()) error { shutDown(); return errBankDown },
			"lease expired":   func(ctx context.Context, _ func()) error { <-ctx.Done(); return errBankDown },
			"deadline":        func(context.Context, func()) error { return fmt.Errorf("pay: %w", context.DeadlineExceeded) },
			"network timeout": func(context.Context, func()) error { return fmt.Errorf("pay: %w", os.ErrDeadlineExceeded) },
			"gRPC timeout":    func(context.Context, func()) error { return status.Error(codes.DeadlineExceeded, "slow") },
		} {
			c := f.Consumer(name, append(externalMode, WithMaxAttempts(1))...)
			ctx, cancel := context.WithCancel(t.Context())
			var key string
			out := handleOnce(ctx, c, payment, func(ctx context.Context, w *Work) ([]byte, error) {
				key = w.Grant.IdempotencyKey()
				return nil, interrupt(ctx, cancel)
			})
			require.NotErrorIs(t, out.err, ErrUncertain, name)
			require.Equal(t, Unknown, OutcomeOf(out.err), name)
			require.True(t, f.record(c).External, "the window must be kept")
			require.Equal(t, MessageReleased, f.record(c).State, name)
			out = redeliverUntilAcked(t.Context(), c, payment, func(_ context.Context, w *Work) ([]byte, error) {
				return []byte(w.Grant.IdempotencyKey()), nil
			})
			require.Equal(t, key, string(out.receipt.Result), name)
		}
	})
}

func TestHandleMarksMessageUncertainWhenExternalWorkFails(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for _, out := range []*handled{
			handleOnce(t.Context(), f.Consumer("no window", WithExternal(0)), payment, returning(context.Canceled)),
			handleOnce(t.Context(), f.Consumer("other error", externalMode...), payment, returning(errBankDown)),
			handleOnce(t.Context(), f.Consumer("rejected", externalMode...), payment, returning(GiveUp(context.Canceled))),
		} {
			require.ErrorIs(t, out.err, ErrUncertain)
			require.Equal(t, time.Minute, out.delay)
		}
		g, _, err := f.Consumer("explicit", externalMode...).Begin(t.Context(), payment)
		require.NoError(t, err)
		require.ErrorIs(t, g.Abandon(t.Context(), context.Canceled), ErrUncertain)
	})
}

func TestHandleLeavesMessageInQueueOnConfigurationError(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		check := func(cause string, c *Consumer, m Message) {
			out := handleOnce(t.Context(), c, m, preceded(func() { t.Error("the handler ran:", cause) }, returning(nil)))
			require.ErrorIs(t, out.err, ErrInvalid)
			require.ErrorContains(t, out.err, cause)
			require.Contains(t, f.log.String(), cause)
			require.Equal(t, handled{err: out.err, delay: time.Second}, *out)
		}
		for cause, c := range map[string]*Consumer{
			"name has 0 bytes":    f.Consumer(""),
			"name has 1025 bytes": f.Consumer(strings.Repeat("c", 1025)),
			"100 years":           f.Consumer("c", WithExternal(1<<62)),
			"inbox_lease_max_ms":  f.Consumer("c", WithLease(24*time.Hour)),
			"too short":           f.Consumer("c", WithExternal(time.Minute)),
			"WithMaxAttempts":     f.Consumer("c", WithMaxAttempts(-1)),
			"WithBackoff":         f.Consumer("c", WithBackoff(time.Minute, time.Second)),
		} {
			check(cause, c, payment)
			idle := f.startWorker(c, returning(nil))
			require.ErrorContains(t, idle.awaitVerdict(), cause, "Run fails before its first message")
		}
	})
}

func TestHandleDeadLettersInvalidMessages(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		longest := strings.Repeat("k", inbox.MaxMessageKeyBytes)
		c := f.Consumer(strings.Repeat("c", inbox.MaxConsumerBytes))
		for _, m := range []Message{{}, {Key: longest + "k"}, {Key: "k", Entity: longest + "k"}, {Key: "k", Sequence: 1},
			{Key: "k", Fingerprint: make([]byte, 65)}} {
			require.ErrorIs(t, handleOnce(t.Context(), c, m, returning(errBankDown)).dead, ErrInvalid)
		}
		m := Message{Key: longest, Entity: longest, Sequence: 1, Fingerprint: make([]byte, inbox.MaxFingerprintBytes)}
		require.True(t, handleOnce(t.Context(), c, m, returning(nil)).acked)
	})
}

func TestHandleBacksOffUntilTheAttemptLimit(t *testing.T) {
	t.Parallel()
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.store("text", "abc")
		f.set("inbox_lease_ms", 2000)
		f.set("inbox_lease_max_ms", 2000)
		for cause, h := range map[string]Handler{
			"the bank is down":  returning(errBankDown),
			"unspecified error": returning(errors.New("")),
			"nothing was sent":  returning(NotSent(nil)),
			"handler panicked":  func(context.Context, *Work) ([]byte, error) { panic("bug") },
			"NOT_A_NUMBER":      applying(OpIncrement("text", 1)),
			"INVALID_ARGUMENT":  applying(OpPut("k", nil, TTL(-time.Second))),
			"REQUEST_TOO_LARGE": applying(OpPut("k", make([]byte, MaxRequestBytes))),
		} {
			for mode, options := range localModes {
				c := f.Consumer(mode+cause, append(options, WithMaxAttempts(5), WithBackoff(time.Second, 5*time.Second))...)
				for _, seconds := range []float64{1, 2, 4, 5} {
					require.InDelta(t, seconds*0.75, handleOnce(t.Context(), c, payment, h).delay.Seconds(), seconds/4, f.nameOf(c))
				}
				require.EqualValues(t, 4, f.record(c).Failures)
				require.Contains(t, f.record(c).LastError, cause)
				out := handleOnce(t.Context(), c, payment, h)
				require.ErrorIs(t, out.dead, ErrAttemptsExhausted)
				require.ErrorIs(t, out.dead, ErrDead)
			}
		}
	})
}

func TestHandleUsesJitterAndNoAttemptLimitByDefault(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		delays := map[time.Duration]bool{}
		for range 70 {
			out := handleOnce(t.Context(), f.Consumer("c"), payment, returning(errBankDown))
			require.Positive(t, out.delay)
			require.LessOrEqual(t, out.delay, time.Minute)
			delays[out.delay] = true
		}
		require.Greater(t, len(delays), 35)
	})
}

func TestStepKeyIsDerivedFromTheIdempotencyKey(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c := f.Consumer("c", externalMode...)
		for range 2 {
			g, _, err := c.Begin(t.Context(), payment)
			require.NoError(t, err)
			require.Equal(t, f.record(c).DownstreamKey, g.IdempotencyKey())
			require.Equal(t, g.IdempotencyKey()+"-capture", g.StepKey("capture"))
			require.NoError(t, g.Abandon(t.Context(), NotSent(errBankDown)))
		}
	})
}

func TestLeaseHasTheIdempotencyKeyOfExternalWork(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for _, key := range []string{"k", "\x00\xff", strings.Repeat("long", 1000)} {
			external, _, err := f.Consumer("c", externalMode...).Begin(t.Context(), Message{Key: key})
			require.NoError(t, err)
			require.NoError(t, external.Abandon(t.Context(), NotSent(errBankDown)))
			leased, _, err := f.Consumer("c", WithLease(shortLease)).Begin(t.Context(), Message{Key: key})
			require.NoError(t, err)
			require.NotEmpty(t, external.IdempotencyKey())
			require.Equal(t, external.IdempotencyKey(), leased.IdempotencyKey())
			require.Equal(t, external.IdempotencyKey()+"-capture", leased.StepKey("capture"))
		}
	})
}

func TestHandleHonorsTheConfiguredPayloadLimit(t *testing.T) {
	t.Parallel()
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for _, limit := range []int{0, MaxPayloadBytes, 1 << 20} {
			f.set("inbox_payload_bytes", uint64(limit))
			c := f.Consumer(fmt.Sprint(limit))
			for i, want := range []error{ErrDead, ErrConflict} {
				m := Message{Key: "k", Body: bytes.Repeat([]byte{byte(i)}, 3<<20)}
				require.ErrorIs(t, handleOnce(t.Context(), c, m, returning(GiveUp(errBankDown))).dead, want)
			}
			var sizes []int
			for letter, err := range f.Inbox().DeadLettersOf(t.Context(), f.nameOf(c), "k") {
				require.NoError(t, err)
				sizes = append(sizes, len(letter.Payload))
			}
			require.Equal(t, []int{limit, limit}, sizes)
		}
	})
}

func TestHandleLogsStaleMessages(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c := f.Consumer("c")
		for _, key := range []string{"first", "second"} {
			require.True(t, handleOnce(t.Context(), c, Message{Key: key, Entity: "alice", Sequence: 7}, returning(nil)).acked)
		}
		require.Regexp(t, "dropped a stale message.*key=second .*entity=alice sequence=7", f.log.String())
		require.Contains(t, f.log.String(), "the same sequence")
	})
}

func TestHandleNeverAcknowledgesAnUnknownStatus(t *testing.T) {
	for _, s := range []kvoncev1.InboxResult_Status{0, 99, kvoncev1.InboxResult_ABANDONED} {
		f, response := newFakeCluster(t, 1), fake.Granted(0, 0)
		response.Response.GetCommand().GetInbox().Status = s
		f.SetScript(fake.Writes(fake.Always(response)))
		for mode, options := range localModes {
			out := handleOnce(testCtx(t), f.open().Consumer(mode, options...), payment, returning(nil))
			require.ErrorContains(t, out.err, string(CodeUnknownStatus))
			require.Equal(t, Unknown, OutcomeOf(out.err))
			require.Equal(t, handled{err: out.err, delay: time.Second}, *out)
		}
	}
}
