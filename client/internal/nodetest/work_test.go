package nodetest

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// readModifyWrite returns a handler that appends "x" to a key. The handler runs the given callback
// between its read and its write.
func readModifyWrite(key string, meanwhile func(*Work)) Handler {
	return func(ctx context.Context, w *Work) ([]byte, error) {
		r, err := w.Get(ctx, key)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return nil, err
		}
		meanwhile(w)
		w.Txn.Then(OpPut(key, append(r.Value, 'x')))
		return nil, nil
	}
}

func TestWorkGetPreventsLostUpdates(t *testing.T) {
	t.Parallel()
	messages := slow.Size(12, 40) // the reruns grow quadratically
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for mode, options := range localModes {
			c := f.Consumer(mode, append(options, WithMaxAttempts(1))...)
			h := readModifyWrite(mode, func(w *Work) {
				w.RecordFailed = true
				w.Txn.If(Absent("closed")).Else(OpPut("else", []byte("ran")))
				<-time.After(time.Millisecond)
			})
			var workers sync.WaitGroup
			for i := range messages {
				workers.Go(func() { assert.NoError(t, handleOnce(t.Context(), c, Message{Key: strconv.Itoa(i)}, h).err) })
			}
			workers.Wait()
			require.Equal(t, strings.Repeat("x", messages), f.value(mode))
			require.Empty(t, f.value("else"))
		}
	})
}

func TestWorkGetDistinguishesFailedComparisonFromLostRace(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		f.store("k", "v")
		for mode, options := range localModes {
			recordFailed, runs := false, 0
			h := readModifyWrite("k", func(w *Work) {
				runs++
				w.RecordFailed = recordFailed
				w.Txn.If(Exists("stock")).Else(OpPut(mode, []byte(strconv.Itoa(runs))))
			})
			// In the second run, the key changes just before the Else branch is sent.
			c := f.Consumer(mode, append(options, WithObserver(func(d Decision) {
				if d.Status == "compare_failed" && runs == 2 {
					f.store("k", "v")
				}
			}))...)
			require.ErrorIs(t, handleOnce(t.Context(), c, payment, h).err, ErrCompareFailed)
			require.Equal(t, 1, runs, "this is not a lost race")
			require.Empty(t, f.value(mode))

			recordFailed = true
			out := handleOnce(t.Context(), c, payment, h)
			require.True(t, out.acked, out.err)
			require.False(t, out.receipt.Txn.Succeeded)
			require.Equal(t, "3", f.value(mode))
			require.Equal(t, "v", f.value("k"))
		}
	})
}

func TestWorkGetRerunsExternalWorkOnlyWithinIdempotencyWindow(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		var grants []*Grant
		h := readModifyWrite("k", func(w *Work) {
			if grants = append(grants, w.Grant); len(grants) == 1 {
				f.store("k", "rival")
			}
		})
		c := f.Consumer("window", externalMode...)
		require.True(t, handleOnce(t.Context(), c, payment, h).acked)
		require.True(t, redeliverUntilAcked(t.Context(), c, payment, h).acked)
		require.Len(t, grants, 2)
		require.False(t, grants[0].MaybeSent())
		require.True(t, grants[1].MaybeSent())
		require.Greater(t, grants[1].Fence(), grants[0].Fence())
		require.Equal(t, grants[0].IdempotencyKey(), grants[1].IdempotencyKey())
		require.Equal(t, "rivalx", f.value("k"))
		require.Zero(t, f.record(c).Failures)

		grants = nil
		require.ErrorIs(t, handleOnce(t.Context(), f.Consumer("no window", WithExternal(0)), payment, h).err, ErrUncertain)
		require.Len(t, grants, 1)
	})
}

func TestWorkGetStopsRerunningTheHandlerWhenCancelled(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		alwaysLoses := readModifyWrite("k", func(*Work) { f.store("k", "rival") })
		out := handleOnce(within(t, time.Second), f.Consumer("c"), payment, alwaysLoses)
		require.ErrorIs(t, out.err, context.DeadlineExceeded)
		require.Positive(t, out.delay)
	})
}

func TestWorkGetCountsTheHandlersOwnDeadlineAsAFailure(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for name, timeout := range map[string]time.Duration{"before the read": 0, "during the read": time.Millisecond} {
			reason := f.deliver(f.Consumer(name, WithMaxAttempts(1)), func(_ context.Context, w *Work) ([]byte, error) {
				f.latency.Store(int64(10 * time.Millisecond))
				defer f.latency.Store(0)
				_, err := w.Get(within(t, timeout), "k")
				return nil, err
			})
			assert.ErrorIs(t, reason, ErrAttemptsExhausted, name)
		}
	})
}

func TestDuplicateOfGuardedElseBranchGetsTheOriginalResponse(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for mode, options := range allModes {
			c := f.Consumer(mode, options...)
			h := readModifyWrite("balance", func(w *Work) {
				w.RecordFailed = true
				w.Txn.If(Exists("funds")).Else(OpIncrement(mode, 1))
			})
			first, again := handleOnce(t.Context(), c, payment, h).receipt, handleOnce(t.Context(), c, payment, h).receipt
			require.True(t, again.Duplicate, mode)
			require.False(t, first.Txn.Succeeded, mode)
			require.False(t, again.Txn.Succeeded, mode)
			require.Equal(t, first.Txn.Ops, again.Txn.Ops, mode)
			require.Equal(t, "1", f.value(mode))
		}
	})
}

func TestWorkGetWarnsOnceIfALostRaceWouldBeUncertain(t *testing.T) {
	for name, x := range map[string]struct {
		mode            string
		envelope        Envelope
		count, warnings int
	}{
		"unordered": {"no window", Envelope{}, 20, 1},
		"order key": {"no window", Envelope{OrderKey: "k"}, 2, 0},
		"entity":    {"no window", Envelope{Message: Message{Entity: "k", Sequence: 1}}, 1, 0},
		"window":    {"external", Envelope{}, 2, 0},
		"lease":     {"lease", Envelope{}, 2, 0},
	} {
		withInbox(t, func(t *testing.T, f *inboxFixture) {
			source := sourcetest.New(t)
			source.Publish("m", x.count, x.envelope)
			runUntilEmpty(t, f.Consumer("c", allModes[x.mode]...), source, readModifyWrite("k", func(*Work) {}))
			require.Equal(t, x.warnings, strings.Count(f.log.String(), "Work.Get with WithExternal(0)"), name)
		})
	}
}

func TestHandlerMayModifyTheBody(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		var seen []string
		require.NoError(t, f.deliver(f.Consumer("c", WithLease(shortLease)), func(_ context.Context, w *Work) ([]byte, error) {
			seen = append(seen, string(w.Message.Body))
			if w.Message.Body[0]++; len(seen) == 1 {
				return nil, errInjected
			}
			return nil, nil
		}))
		require.Equal(t, []string{"USD 100", "USD 100"}, seen)
	})
}
