package nodetest

import (
	"context"
	"fmt"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
)

func copyFor(consumer string) Envelope {
	return Envelope{Copy: DeadLetterCopy{Consumer: consumer, Time: time.Now(), Reason: "no key"}}
}

func (f *inboxFixture) reject(c *Consumer, keys ...string) {
	for _, key := range keys {
		require.ErrorIs(f.t, handleOnce(f.t.Context(), c, Message{Key: key}, returning(GiveUp(NotSent(errInjected)))).dead, ErrDead)
	}
}

func (f *inboxFixture) readmit(c *Consumer, keys ...string) {
	for _, key := range keys {
		_, err := f.Inbox().Retry(f.t.Context(), DeadLetter{Consumer: f.nameOf(c), Key: key, Fingerprint: fingerprint(nil)})
		require.NoError(f.t, err)
	}
}

func TestReplayAcknowledgesOnlyAppliedMessages(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"plain", "external"} {
		withInbox(t, func(t *testing.T, f *inboxFixture) {
			c, letters, ours := f.Consumer("c", allModes[mode]...), sourcetest.NewTarget(t), copyFor("c")
			f.reject(c, "retried0", "rejected0", "failing0", "later0", "foreign0", "unlabeled0")
			f.readmit(c, "retried0", "failing0", "later0", "foreign0", "unlabeled0")
			handleOnce(t.Context(), c, Message{Key: "conflict0", Body: []byte("other"), Entity: "e", Sequence: 2}, returning(nil))
			handleOnce(t.Context(), f.Consumer("c", WithExternal(0)), Message{Key: "uncertain0"}, returning(errInjected))
			_, err := f.Inbox().Stop(t.Context(), "c", "stopped0", "")
			require.NoError(t, err)
			for _, prefix := range []string{"retried", "retried", "rejected", "failing", "later", "conflict", "uncertain", "stopped"} {
				letters.Publish(prefix, 1, ours)
			}
			letters.Publish("foreign", 1, copyFor("other"))
			letters.Publish("unlabeled", 1, copyFor(""))
			letters.Publish("invalid", 1, Envelope{Copy: ours.Copy, Invalid: errInjected})
			letters.Publish("stale", 1, Envelope{Copy: ours.Copy, Message: Message{Entity: "e", Sequence: 1}})

			var mu sync.Mutex
			var ran []string
			h := func(ctx context.Context, w *Work) ([]byte, error) {
				mu.Lock()
				defer mu.Unlock()
				ran = append(ran, w.Message.Key)
				w.Txn.Then(OpIncrement("count", 1))
				return nil, map[string]error{"failing0": errInjected, "later0": RetryLater(errInjected)}[w.Message.Key]
			}
			report, err := c.Replay(t.Context(), letters, h)
			require.NoError(t, err)
			require.Equal(t, "applied 1, duplicates 1, skipped 10 (conflict 1, failed 2, invalid 1, other_consumer 1, "+
				"rejected 1, stale 1, stopped 1, uncertain 1, unlabeled 1)", report.String())
			require.ElementsMatch(t, []string{"retried0", "failing0", "later0"}, ran)
			require.Equal(t, []string{"retried0", "retried0"}, letters.Keys("ack"))
			require.Regexp(t, "dead letter left intact.*key=rejected0 .*reason=rejected", f.log.String())

			report, err = c.Replay(t.Context(), letters, countMessage, WithUnlabeled())
			require.NoError(t, err)
			require.Equal(t, 3, report.Applied, "a message that failed again needs no second retry")
			require.Equal(t, "4", f.value("count"))
			require.Empty(t, letters.Keys("dead"))
		})
	}
}

func TestReplayNeverAppliesAMessageWhoseRecordMayHaveExpired(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, letters := f.Consumer("c"), sourcetest.NewTarget(t)
		_, err := f.Inbox().DeclareConsumer(t.Context(), "c", Spans{Retention: 10 * time.Second})
		require.NoError(t, err)
		f.reject(c, "retried0")
		handleOnce(t.Context(), c, Message{Key: "applied0"}, countMessage)
		letters.Publish("applied", 1, copyFor("c"))
		letters.Publish("retried", 1, copyFor("c"))
		letters.Publish("undated", 1, Envelope{Copy: DeadLetterCopy{Consumer: "c", Reason: "no key"}})
		time.Sleep(20 * time.Second)
		f.readmit(c, "retried0")

		report, err := c.Replay(t.Context(), letters, countMessage)
		require.NoError(t, err)
		require.Equal(t, ReplayReport{Applied: 1, Skipped: map[SkipReason]int{SkipTooOld: 2}}, report)
		require.Equal(t, "2", f.value("count"))
	})
}

func TestReplayAppliesARetriedMessageAfterTheRetention(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, letters := f.Consumer("c"), sourcetest.NewTarget(t)
		_, err := f.Inbox().DeclareConsumer(t.Context(), "c", Spans{Retention: 10 * time.Second})
		require.NoError(t, err)
		f.reject(c, "retried0", "applied0")
		f.readmit(c, "retried0", "applied0")
		handleOnce(t.Context(), c, Message{Key: "applied0"}, countMessage)
		letters.Publish("retried", 1, copyFor("c"))
		letters.Publish("retried", 1, Envelope{Copy: copyFor("c").Copy, Message: Message{Body: []byte("other")}})
		letters.Publish("applied", 1, copyFor("c"))
		time.Sleep(20 * time.Second)

		report, err := c.Replay(t.Context(), letters, countMessage, WithConcurrency(1))
		require.NoError(t, err)
		require.Equal(t, 1, report.Applied)
		require.Equal(t, []string{"retried0"}, letters.Keys("ack"))
		require.Equal(t, "2", f.value("count"))
	})
}

func TestIncompleteReplayReturnsAnError(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, letters := f.Consumer("c"), sourcetest.NewTarget(t)
		letters.Publish("m", 3, copyFor("c"))

		_, err := f.Inbox().Pause(t.Context(), "c")
		require.NoError(t, err)
		_, err = c.Replay(t.Context(), letters, countMessage)
		require.ErrorIs(t, err, ErrPaused)
		_, err = f.Inbox().Resume(t.Context(), "c")
		require.NoError(t, err)

		report, err := c.Replay(within(t, time.Second), letters, func(ctx context.Context, _ *Work) ([]byte, error) {
			return nil, sourcetest.Work(ctx, time.Hour)
		}, WithDrainTimeout(0))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, 3, report.Skipped[SkipInterrupted])
		require.Empty(t, letters.Keys("ack"))

		letters.End = fmt.Errorf("read from the broker: %w", io.EOF)
		_, err = c.Replay(t.Context(), letters, countMessage)
		require.ErrorIs(t, err, letters.End)

		letters.End = io.EOF
		_, err = c.Replay(t.Context(), letters, countMessage)
		require.NoError(t, err)
		require.Equal(t, "3", f.value("count"))
	})
}

func TestReplayNeedsTheRecordThatCausedADeadLetter(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, letters := f.Consumer("c"), sourcetest.NewTarget(t)
		_, err := f.Inbox().DeclareConsumer(t.Context(), "c", Spans{Retention: 10 * time.Second})
		require.NoError(t, err)
		handleOnce(t.Context(), c, Message{Key: "m0", Body: []byte("original")}, countMessage)
		time.Sleep(8 * time.Second)
		conflict := handleOnce(t.Context(), c, Message{Key: "m0"}, countMessage).dead
		rejection := handleOnce(t.Context(), f.Consumer("other"), payment, returning(GiveUp(errInjected))).dead
		doubt := handleOnce(t.Context(), f.Consumer("bank", WithExternal(0)), payment, returning(errInjected)).err
		for _, reason := range []string{conflict.Error(), rejection.Error(), doubt.Error(), ""} {
			letters.Publish("m", 1, Envelope{Copy: DeadLetterCopy{Consumer: "c", Time: time.Now(), Reason: reason}})
		}
		_, err = f.Inbox().Discard(t.Context(), DeadLetter{Consumer: "c", Key: "m0", Fingerprint: fingerprint(nil)})
		require.NoError(t, err)
		time.Sleep(6 * time.Second)

		report, err := c.Replay(t.Context(), letters, countMessage)
		require.NoError(t, err)
		require.Equal(t, ReplayReport{Skipped: map[SkipReason]int{SkipTooOld: 4}}, report)
		require.Equal(t, "1", f.value("count"))
	})
}

func TestReplayStopsBeforeAnOutageMakesEverythingUncertain(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, letters := f.Consumer("c", WithExternal(0)), sourcetest.NewTarget(t)
		letters.Publish("m", 12, copyFor("c"))
		for _, step := range []struct {
			err     error
			options []RunOption
			stops   bool
			reason  SkipReason
			count   int
		}{
			{err: NotSent(errBankDown), reason: SkipFailed, count: 12},
			{err: errBankDown, stops: true, reason: SkipUncertain, count: 5},
			{err: errBankDown, options: []RunOption{WithBreaker(0)}, reason: SkipUncertain, count: 12},
		} {
			report, err := c.Replay(t.Context(), letters, returning(step.err), append(step.options, WithConcurrency(1))...)
			require.Equal(t, step.stops, err != nil, err)
			require.Equal(t, step.count, report.Skipped[step.reason])
		}
	})
}

func TestReplayReportsADeadLetterThatItCouldNotRemove(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		letters := sourcetest.NewTarget(t)
		letters.Publish("m", 2, copyFor("c"))
		letters.Fault = func(_ context.Context, call, _ string) error { return map[string]error{"ack": errInjected}[call] }
		report, err := f.Consumer("c").Replay(t.Context(), letters, countMessage)
		require.ErrorIs(t, err, errInjected)
		require.Equal(t, 2, report.Applied)
	})
}
