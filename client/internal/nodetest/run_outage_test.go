package nodetest

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
)

func TestOutageLongerThanTheAttemptBudget(t *testing.T) {
	t.Parallel()
	limited, unsent := WithMaxAttempts(3), NotSent(errBankDown)
	fast := WithBackoff(100*time.Millisecond, 100*time.Millisecond)
	for name, test := range map[string]struct {
		consumer []ConsumerOption
		run      []RunOption
		err      error
		dead     int
	}{
		"default":                  {err: unsent},
		"default, external":        {consumer: externalMode, err: unsent},
		"breaker off":              {run: []RunOption{WithBreaker(0)}, err: unsent, dead: 5},
		"explicit limit":           {consumer: []ConsumerOption{limited}, err: unsent, dead: 5},
		"explicit limit, breaker":  {consumer: []ConsumerOption{limited}, run: []RunOption{WithBreaker(time.Hour)}, err: unsent},
		"RetryLater":               {consumer: []ConsumerOption{limited}, err: fmt.Errorf("insert: %w", RetryLater(errBankDown))},
		"RetryLater and another":   {consumer: []ConsumerOption{limited}, err: errors.Join(RetryLater(errBankDown), errInjected), dead: 5},
		"RetryLater and GiveUp":    {err: RetryLater(GiveUp(errBankDown)), dead: 5},
		"RetryLater, may be sent":  {consumer: allModes["no window"], err: RetryLater(errBankDown), dead: 5},
		"RetryLater, nothing sent": {consumer: allModes["no window"], err: RetryLater(unsent)},
	} {
		t.Run(name, func(t *testing.T) {
			withInbox(t, func(t *testing.T, f *inboxFixture) {
				source, down := sourcetest.New(t), sourcetest.DownFor(3*time.Second, test.err)
				source.Publish("m", 5, Envelope{})
				runUntilEmpty(t, f.Consumer("c", append([]ConsumerOption{fast}, test.consumer...)...), source,
					func(ctx context.Context, w *Work) ([]byte, error) {
						w.Txn.Then(OpIncrement("count", 1))
						return nil, down(w.Message.Key)
					}, test.run...)
				require.Len(t, source.Keys("dead"), test.dead)
				require.Equal(t, map[int]string{0: "5"}[test.dead], f.value("count"))
			})
		})
	}
}

func TestHandleDoesNotCountRetryLater(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for _, mode := range []string{"plain", "lease", "external"} {
			c := f.Consumer(mode, append([]ConsumerOption{WithMaxAttempts(1)}, allModes[mode]...)...)
			for i := range 4 {
				out := handleOnce(t.Context(), c, payment, returning(RetryLater(errBankDown)))
				require.NoError(t, out.dead, mode)
				require.GreaterOrEqual(t, out.delay, time.Second<<i/2)
			}
			require.Zero(t, f.record(c).Failures)
			require.Equal(t, mode == "external", f.record(c).MaybeSent)
			require.True(t, handleOnce(t.Context(), c, payment, returning(nil)).acked)
		}
	})
}
