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
	"github.com/kvonce/kvonce/client/internal/sourcetest"
)

// An operator holds messages in order to repair something that their handler reads.
func TestHeldMessagesUseTheRepairedInput(t *testing.T) {
	t.Parallel()
	for name, hold := range map[string]struct {
		begin, end func(context.Context, Inbox, string) (Meta, error)
		// unaware is how many handlers start before a worker with WithoutLease can know of the hold.
		unaware int64
	}{
		"pause": {
			begin:   func(ctx context.Context, x Inbox, _ string) (Meta, error) { return x.Pause(ctx, "c") },
			end:     func(ctx context.Context, x Inbox, _ string) (Meta, error) { return x.Resume(ctx, "c") },
			unaware: 1,
		},
		"stop": {
			begin:   func(ctx context.Context, x Inbox, key string) (Meta, error) { return x.Stop(ctx, "c", key, "") },
			end:     func(ctx context.Context, x Inbox, key string) (Meta, error) { return x.Unstop(ctx, "c", key) },
			unaware: 5,
		},
	} {
		for mode, options := range unleasedModes {
			t.Run(name+"/"+mode, func(t *testing.T) {
				withInbox(t, func(t *testing.T, f *inboxFixture) {
					source := sourcetest.New(t)
					source.Publish("m", 5, Envelope{})
					forEachMessage := func(call func(context.Context, Inbox, string) (Meta, error)) {
						for i := range 5 {
							succeeds(t)(call(t.Context(), f.Inbox(), fmt.Sprint("m", i)))
						}
					}
					forEachMessage(hold.begin)
					var price, runs, runsWhileHeld atomic.Int64
					price.Store(1)
					time.AfterFunc(30*time.Second, func() {
						runsWhileHeld.Store(runs.Load())
						price.Store(100)
						forEachMessage(hold.end)
					})
					runUntilEmpty(t, f.Consumer("c", options...), source, func(_ context.Context, w *Work) ([]byte, error) {
						runs.Add(1)
						w.Txn.Then(OpIncrement("total", price.Load()))
						return nil, nil
					}, WithConcurrency(1))
					require.Equal(t, "500", f.value("total"))
					require.Equal(t, map[string]int64{"leaseless": hold.unaware}[mode], runsWhileHeld.Load())
				})
			})
		}
	}
}

func TestResultThatWaitedForTheClusterIsDiscardedByAPause(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.store("ballast", string(make([]byte, 1<<20)))
		f.set("key_space_bytes", 1<<20)
		c := f.Consumer("c", WithoutLease())
		w := f.startWorker(c, inTurn(applying(OpIncrement("outdated", 1)), countMessage), payment)
		defer w.stop()
		f.requireHolding(w)

		succeeds(t)(f.Inbox().Pause(t.Context(), "c"))
		f.set("key_space_bytes", 1<<30)
		w.messages <- Message{Key: "other"}
		f.requireHolding(w)

		succeeds(t)(f.Inbox().Resume(t.Context(), "c"))
		require.NoError(t, errors.Join(w.awaitVerdict(), w.awaitVerdict()))
		require.Equal(t, []string{"2", ""}, []string{f.value("count"), f.value("outdated")})

		w.messages <- Message{Key: "later"}
		require.NoError(t, w.awaitVerdict())
		require.Zero(t, f.recordOf("later").Attempts, "after the pause, a message needs no grant")
	})
}

func TestResultOfAHandlerThatOutlastsAPauseIsDiscarded(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, price := f.Consumer("c", WithoutLease()), int64(1)
		_, err := c.Handle(t.Context(), payment, func(ctx context.Context, w *Work) ([]byte, error) {
			w.Txn.Then(OpIncrement("total", price))
			if price == 1 {
				succeeds(t)(f.Inbox().Pause(ctx, "c"))
				require.ErrorIs(t, handleOnce(ctx, c, Message{Key: "other"}, countMessage).err, ErrPaused)
				price = 100
				succeeds(t)(f.Inbox().Resume(ctx, "c"))
			}
			return nil, nil
		})
		require.NoError(t, err)
		require.Equal(t, "100", f.value("total"))
	})
}

func TestHandleRunsNoHandlerForAMessageThatItKnowsIsStopped(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, runs := f.Consumer("c", WithoutLease()), 0
		deliver := func() error {
			return handleOnce(t.Context(), c, payment, func(context.Context, *Work) ([]byte, error) {
				runs++
				return nil, nil
			}).err
		}
		succeeds(t)(f.Inbox().Stop(t.Context(), "c", payment.Key, ""))
		for range 3 {
			require.ErrorIs(t, deliver(), ErrStopped)
		}
		require.Equal(t, 1, runs)

		succeeds(t)(f.Inbox().Unstop(t.Context(), "c", payment.Key))
		require.NoError(t, deliver())
		require.Equal(t, 2, runs)
	})
}
