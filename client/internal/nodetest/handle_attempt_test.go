package nodetest

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var (
	quickRetries = WithBackoff(time.Millisecond, time.Millisecond)
	// lateRetries lets a test see the state after a message's first failure.
	lateRetries = WithBackoff(time.Hour, time.Hour)
)

func TestTaskCanBeRetriedAfterExhaustingItsAttempts(t *testing.T) {
	t.Parallel()
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		exhaust := func(mode string) {
			runs := 0
			h := preceded(func() { runs++ }, returning(NotSent(errBankDown)))
			reason := f.deliver(f.Consumer(mode, append(allModes[mode], quickRetries)...), h)
			require.ErrorIs(t, reason, ErrAttemptsExhausted, mode)
			require.ErrorIs(t, reason, errBankDown)
			require.Equal(t, DefaultMaxAttempts, runs, mode)
		}
		readmit := func(mode string) {
			_, err := f.Inbox().Retry(t.Context(), DeadLetter{Consumer: mode, Key: payment.Key, Fingerprint: fingerprint(payment.Body)})
			require.NoError(t, err)
		}
		for mode := range allModes {
			exhaust(mode)
		}
		for mode, options := range allModes {
			readmit(mode)
			exhaust(mode)
			readmit(mode)
			require.NoError(t, f.deliver(f.Consumer(mode, options...), applying(OpIncrement(mode, 1))))
			require.Equal(t, "1", f.value(mode))
		}
	})
}

func TestTaskFailureCountSurvivesARestart(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		runs := 0
		h := preceded(func() { runs++ }, returning(errBankDown))
		first := f.startWorker(f.Consumer("c", WithMaxAttempts(2), lateRetries), h, payment)
		f.requireHolding(first)
		first.stop()
		require.Equal(t, 1, runs)

		f.cluster.SnapshotAll(f.cluster.Leader())
		f.stopServing()
		f.cluster.Restart(f.cluster.Leader())
		f.serve()
		require.ErrorIs(t, f.deliver(f.Consumer("c", WithMaxAttempts(2)), h), ErrAttemptsExhausted)
		require.Equal(t, 2, runs)
	})
}

func TestTaskRetriesExternalWorkUntilIdempotencyWindowCloses(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		const window = 20 * time.Second
		f.set("max_clock_skew_ms", 1000)
		c := f.Consumer("c", WithLease(shortLease), WithExternal(window), WithMaxAttempts(2), WithBackoff(time.Second, time.Second))
		start := time.Now()
		var lastRun time.Time
		unsent := preceded(func() { lastRun = time.Now() }, returning(NotSent(errBankDown)))
		require.ErrorIs(t, f.deliver(c, inTurn(returning(errBankDown), unsent)), ErrUncertain)
		require.WithinRange(t, lastRun, start.Add(window/2), start.Add(window))
	})
}

func TestTaskRenewsItsLease(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c := f.Consumer("c", externalMode...)
		require.NoError(t, f.deliver(c, func(ctx context.Context, _ *Work) ([]byte, error) {
			<-time.After(3 * shortLease)
			return nil, ctx.Err()
		}))
		require.EqualValues(t, 1, f.record(c).Attempts)
	})
}

func TestTaskDoesNotCountShutdownsOrOutagesAsFailures(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c := f.Consumer("c", WithLease(shortLease), WithMaxAttempts(1))
		untilCancelled := func(ctx context.Context, _ *Work) ([]byte, error) {
			<-ctx.Done()
			return nil, errBankDown
		}
		interrupted := f.startWorker(c, untilCancelled, payment)
		f.requireHolding(interrupted)
		interrupted.stop()
		require.Empty(t, interrupted.verdicts)

		inOutage := func(h Handler) Handler {
			return func(ctx context.Context, w *Work) ([]byte, error) {
				f.stopServing()
				defer f.serve()
				return h(ctx, w)
			}
		}
		losesLease := inOutage(func(ctx context.Context, _ *Work) ([]byte, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		failsToRead := inOutage(func(_ context.Context, w *Work) ([]byte, error) {
			_, err := w.Get(within(t, stalledReadAfter), "k")
			return nil, err
		})
		require.NoError(t, f.deliver(c, inTurn(losesLease, failsToRead, applying(OpIncrement("count", 1)))))
		require.Equal(t, "1", f.value("count"))
		require.Zero(t, f.record(c).Failures)
	})
}

func TestTaskKeepsItsResultUntilTheClusterAcceptsIt(t *testing.T) {
	t.Parallel()
	for name, obstacle := range map[string]struct{ begin, end func(*inboxFixture) }{
		"outage": {(*inboxFixture).stopServing, (*inboxFixture).serve},
		"full key space": {
			func(f *inboxFixture) { f.set("key_space_bytes", 1<<20) },
			func(f *inboxFixture) { f.set("key_space_bytes", 1<<30) }},
	} {
		t.Run(name, func(t *testing.T) {
			withInbox(t, func(t *testing.T, f *inboxFixture) {
				f.store("ballast", string(make([]byte, 1<<20)))
				for mode, options := range allModes {
					runs, start, ended := 0, time.Now(), make(chan struct{})
					obstruct := func() {
						runs++
						obstacle.begin(f)
						time.AfterFunc(2*grace.Period, func() { obstacle.end(f); close(ended) })
					}
					c := f.Consumer(mode, append(options, WithMaxAttempts(1))...)
					require.NoError(t, f.deliver(c, preceded(obstruct, applying(OpIncrement(mode, 1)))), mode)
					require.GreaterOrEqual(t, time.Since(start), 2*grace.Period)
					<-ended
					require.Equal(t, 1, runs, mode)
					require.Equal(t, "1", f.value(mode))
				}
			})
		})
	}
}

func TestTaskWaitsWhileAnInboxQuotaIsExhausted(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		handleOnce(t.Context(), f.Consumer("other"), payment, returning(GiveUp(errBankDown)))
		f.set("inbox_records", 1)
		f.set("inbox_dead_letters", 1)
		var runs atomic.Int64
		h := preceded(func() { runs.Add(1) }, returning(errBankDown))
		w := f.startWorker(f.Consumer("c", WithMaxAttempts(1)), h, payment)
		defer w.stop()
		f.requireHolding(w)
		require.Zero(t, runs.Load())

		f.set("inbox_records", 2)
		f.requireHolding(w)
		require.NotZero(t, runs.Load())
		require.Contains(t, f.log.String(), "inbox_dead_letters")
		require.NotContains(t, f.log.String(), "paused")

		f.set("inbox_dead_letters", 2)
		require.ErrorIs(t, w.awaitVerdict(), ErrAttemptsExhausted)
	})
}

func TestTaskWaitsWhileConsumerIsPaused(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for mode, options := range allModes {
			succeeds(t)(f.Inbox().Pause(t.Context(), mode))
			var runs atomic.Int64
			h := preceded(func() { runs.Add(1) }, returning(nil))
			w := f.startWorker(f.Consumer(mode, append(options, WithMaxAttempts(1))...), h, payment)
			f.requireHolding(w)
			want := map[string]int64{"leaseless": 1}[mode]
			require.Equal(t, want, runs.Swap(0), "only the first attempt cannot know of the pause")

			succeeds(t)(f.Inbox().Resume(t.Context(), mode))
			require.NoError(t, w.awaitVerdict())
			require.EqualValues(t, 1, runs.Load())
			w.stop()
		}
	})
}

// addUser creates a user with the given permissions and returns its token.
func (f *inboxFixture) addUser(name string, grants ...*kvoncev1.Grant) string {
	token, hash := NewToken()
	_, err := f.ChangeAccess(f.t.Context(),
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetRole{SetRole: &kvoncev1.Role{Name: name, Grants: grants}}},
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_SetUser{SetUser: &kvoncev1.User{Name: name, Roles: []string{name}}}},
		&kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_AddToken{AddToken: &kvoncev1.Token{Hash: hash, User: name}}})
	require.NoError(f.t, err)
	return token
}

func TestTaskStopsWhenPermissionIsDenied(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		root := f.connect(WithToken(f.addUser("root", &kvoncev1.Grant{Right: kvoncev1.Grant_ADMINISTER})))
		defer testclient.DriverOf(root).Stop()
		f.Client = f.connect(WithToken(f.addUser("worker",
			&kvoncev1.Grant{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_MESSAGES, Name: []byte("c")},
			&kvoncev1.Grant{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_KEYS, Name: []byte("k")})))
		defer testclient.DriverOf(f.Client).Stop()
		_, err := root.ChangeAccess(t.Context(), &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: true}})
		require.NoError(t, err)

		err = f.deliver(f.Consumer("forbidden"), returning(nil))
		require.ErrorContains(t, err, "--write-messages")
		requireStoppedBy(t, ErrNotAllowed, err)
		requireStoppedBy(t, ErrInvalid, f.deliver(f.Consumer("c", WithLease(24*time.Hour)), returning(nil)))
		c := f.Consumer("c", externalMode...)
		for _, h := range []Handler{applying(OpPut("forbidden", nil)), readModifyWrite("forbidden", func(*Work) {})} {
			requireStoppedBy(t, ErrNotAllowed, f.deliver(c, h))
		}
		require.Zero(t, f.record(c).Failures)
		require.NoError(t, f.deliver(c, readModifyWrite("k", func(*Work) {})))
	})
}

// requireStoppedBy checks that Run has ended with the cause, and has left its message in the queue.
func requireStoppedBy(t *testing.T, cause, verdict error) {
	t.Helper()
	require.ErrorIs(t, verdict, errNoVerdict)
	require.ErrorIs(t, verdict, cause)
}

func TestGrantReportsWhetherEarlierAttemptMayHaveBeenSent(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for mode, options := range allModes {
			c := f.Consumer(mode, options...)
			handleOnce(t.Context(), c, payment, returning(NotSent(errBankDown)))
			g, _, err := c.Begin(t.Context(), payment)
			require.NoError(t, err)
			require.False(t, g.MaybeSent(), mode)
		}
	})
}

func TestJoinedErrorCountsAsNotSentOnlyIfEveryPartDoes(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		timeout, unsent := context.DeadlineExceeded, NotSent(errBankDown)
		for name, tc := range map[string]struct {
			err  error
			want MessageState
		}{
			"one branch":          {errors.Join(timeout, unsent), MessageUncertain},
			"one operand":         {fmt.Errorf("%w: %w", unsent, timeout), MessageUncertain},
			"give up, one branch": {GiveUp(errors.Join(timeout, unsent)), MessageUncertain},
			"every branch":        {errors.Join(unsent, fmt.Errorf("capture: %w", unsent)), MessageReleased},
			"around the join":     {NotSent(errors.Join(errBankDown, errInjected)), MessageReleased},
			"give up outside":     {GiveUp(unsent), MessageDead},
			"give up inside":      {NotSent(GiveUp(errBankDown)), MessageDead},
		} {
			c := f.Consumer(name, WithExternal(0), lateRetries)
			w := f.startWorker(c, returning(tc.err), payment)
			time.Sleep(time.Second)
			w.stop()
			require.Equal(t, tc.want, f.record(c).State, name)
			require.Equal(t, tc.want == MessageReleased, len(w.verdicts) == 0, name)

			g, _, err := c.Begin(t.Context(), Message{Key: "abandoned"})
			require.NoError(t, err)
			require.Equal(t, tc.want == MessageUncertain, errors.Is(g.Abandon(t.Context(), tc.err), ErrUncertain), name)
		}
	})
}
