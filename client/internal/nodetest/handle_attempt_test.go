package nodetest

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var quickRetries = WithBackoff(time.Millisecond, time.Millisecond)

func TestTaskCanBeRetriedAfterExhaustingItsAttempts(t *testing.T) {
	t.Parallel()
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		exhaust := func(mode string) {
			runs := 0
			h := preceded(func() { runs++ }, returning(NotSent(errBankDown)))
			d := f.finish(f.runTask(mode, append(allModes[mode], quickRetries)...), h)
			require.Equal(t, consume.ActionDeadLetter, d.Action, mode)
			require.ErrorIs(t, d.Err, errBankDown)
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
			require.NoError(t, f.finish(f.runTask(mode, options...), applying(OpIncrement(mode, 1))).Err)
			require.Equal(t, "1", f.value(mode))
		}
	})
}

func TestTaskFailureCountSurvivesARestart(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for _, want := range []consume.Action{consume.ActionRetry, consume.ActionDeadLetter} {
			require.Equal(t, want, f.runTask("c", WithMaxAttempts(2)).attempt(t.Context(), returning(errBankDown)).Action)
			f.cluster.SnapshotAll(f.cluster.Leader())
			f.stopServing()
			f.cluster.Restart(f.cluster.Leader())
			f.serve()
		}
	})
}

func TestTaskRetriesExternalWorkUntilIdempotencyWindowCloses(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		const window = 20 * time.Second
		f.set("max_clock_skew_ms", 1000)
		task := f.runTask("c", WithLease(shortLease), WithExternal(window), WithMaxAttempts(2), WithBackoff(time.Second, time.Second))
		start := time.Now()
		require.Equal(t, consume.ActionRetry, task.attempt(t.Context(), returning(errBankDown)).Action)
		var lastRun time.Time
		d := f.finish(task, preceded(func() { lastRun = time.Now() }, returning(NotSent(errBankDown))))
		require.Equal(t, consume.ActionUncertain, d.Action, d.Err)
		require.WithinRange(t, lastRun, start.Add(window/2), start.Add(window))
	})
}

func TestTaskRenewsItsLease(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		d := f.runTask("c", externalMode...).attempt(t.Context(), func(ctx context.Context, _ *Work) ([]byte, error) {
			<-time.After(3 * shortLease)
			return nil, ctx.Err()
		})
		require.NoError(t, d.Err)
	})
}

func TestTaskDoesNotCountShutdownsOrOutagesAsFailures(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		task := f.runTask("c", WithLease(shortLease), WithMaxAttempts(1))
		ctx, cancel := context.WithCancel(t.Context())
		require.Equal(t, consume.ActionWait, task.attempt(ctx, preceded(cancel, returning(errBankDown))).Action)
		for name, h := range map[string]Handler{
			"lease lost": func(ctx context.Context, _ *Work) ([]byte, error) { <-ctx.Done(); return nil, ctx.Err() },
			"read failed": func(_ context.Context, w *Work) ([]byte, error) {
				_, err := w.Get(within(t, stalledReadAfter), "k")
				return nil, err
			},
		} {
			d := task.attempt(t.Context(), func(ctx context.Context, w *Work) ([]byte, error) {
				f.stopServing()
				defer f.serve()
				return h(ctx, w)
			})
			require.Equal(t, consume.ActionWait, d.Action, name)
		}
		require.Zero(t, f.record(task.consumer).Failures)
		require.NoError(t, f.finish(task, returning(nil)).Err)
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
					task := f.runTask(mode, append(options, WithMaxAttempts(1))...)
					d := f.finish(task, preceded(obstruct, applying(OpIncrement(mode, 1))))
					require.NoError(t, d.Err, mode)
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
		task, h := f.runTask("c", WithMaxAttempts(1)), returning(errBankDown)
		require.Equal(t, consume.ActionWait, task.attempt(t.Context(), h).Action)
		f.set("inbox_records", 2)
		d := task.attempt(t.Context(), h)
		require.Equal(t, consume.ActionRetry, d.Action)
		require.ErrorIs(t, d.Err, ErrInboxFull)
		require.NotErrorIs(t, d.Err, ErrPaused)
		f.set("inbox_dead_letters", 2)
		require.Equal(t, consume.ActionDeadLetter, task.attempt(t.Context(), h).Action)
	})
}

func TestTaskWaitsWhileConsumerIsPaused(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for mode, options := range allModes {
			_, err := f.Inbox().Pause(t.Context(), mode)
			require.NoError(t, err)
			runs := 0
			task, h := f.runTask(mode, append(options, WithMaxAttempts(1))...), preceded(func() { runs++ }, returning(nil))
			for range 3 {
				d := task.attempt(t.Context(), h)
				require.Equal(t, consume.ActionWait, d.Action)
				require.ErrorIs(t, d.Err, ErrPaused)
			}
			require.Equal(t, map[string]int{"leaseless": 1}[mode], runs, "only the first attempt cannot know of the pause")
			runs = 0
			_, err = f.Inbox().Resume(t.Context(), mode)
			require.NoError(t, err)
			require.NoError(t, task.attempt(t.Context(), h).Err)
			require.Equal(t, 1, runs)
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

		err = preflight(t.Context(), f.Consumer("forbidden"))
		require.ErrorContains(t, err, "--write-messages")
		require.ErrorIs(t, err, ErrNotAllowed)
		require.Equal(t, consume.ActionStop, f.finish(f.runTask("c", WithLease(24*time.Hour)), returning(nil)).Action)
		task := f.runTask("c", externalMode...)
		for _, h := range []Handler{applying(OpPut("forbidden", nil)), readModifyWrite("forbidden", func(*Work) {})} {
			d := task.attempt(t.Context(), h)
			require.Equal(t, consume.ActionStop, d.Action)
			require.ErrorIs(t, d.Err, ErrNotAllowed)
		}
		require.Zero(t, f.record(task.consumer).Failures)
		require.NoError(t, task.attempt(t.Context(), readModifyWrite("k", func(*Work) {})).Err)
	})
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
			want consume.Action
		}{
			"one branch":          {errors.Join(timeout, unsent), consume.ActionUncertain},
			"one operand":         {fmt.Errorf("%w: %w", unsent, timeout), consume.ActionUncertain},
			"give up, one branch": {GiveUp(errors.Join(timeout, unsent)), consume.ActionUncertain},
			"every branch":        {errors.Join(unsent, fmt.Errorf("capture: %w", unsent)), consume.ActionRetry},
			"around the join":     {NotSent(errors.Join(errBankDown, errInjected)), consume.ActionRetry},
			"give up outside":     {GiveUp(unsent), consume.ActionDeadLetter},
			"give up inside":      {NotSent(GiveUp(errBankDown)), consume.ActionDeadLetter},
		} {
			require.Equal(t, tc.want, f.runTask(name, WithExternal(0)).attempt(t.Context(), returning(tc.err)).Action, name)
			g, _, err := f.Consumer(name, WithExternal(0)).Begin(t.Context(), Message{Key: "abandoned"})
			require.NoError(t, err)
			require.Equal(t, tc.want == consume.ActionUncertain, errors.Is(g.Abandon(t.Context(), tc.err), ErrUncertain), name)
		}
	})
}
