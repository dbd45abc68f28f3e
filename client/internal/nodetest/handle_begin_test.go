package nodetest

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
)

// onGrant returns an option that calls f after a grant has arrived but before Begin returns it.
func onGrant(f func()) ConsumerOption {
	return WithObserver(func(d Decision) {
		if d.Call == "begin" && d.Status == "granted" {
			f()
		}
	})
}

func TestGrantThatArrivesAfterAnInterruptionIsReleasedUnused(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		for _, event := range []string{"shutdown", "ownership", "handle"} {
			ctx, interrupt := context.WithCancel(t.Context())
			c, source := f.Consumer(event, WithExternal(0), WithMaxAttempts(1), onGrant(interrupt)), sourcetest.New(t)
			h := preceded(func() { t.Errorf("%s: the handler started", event) }, countMessage)
			switch event {
			case "shutdown":
				source.Publish("m", 1, Envelope{})
				require.NoError(t, c.Run(ctx, source, h))
			case "ownership":
				source.Publish("m", 1, Envelope{Ownership: ctx})
				require.NoError(t, c.Run(within(t, 5*time.Second), source, h))
			case "handle":
				require.ErrorIs(t, handleOnce(ctx, c, Message{Key: "m0"}, h).err, context.Canceled)
			}
			require.Empty(t, source.Keys("ack"))
			g, _, err := c.Begin(t.Context(), Message{Key: "m0"})
			require.NoError(t, err, event)
			require.EqualValues(t, 2, g.Attempt())
			record, err := f.Inbox().Message(t.Context(), event, "m0")
			require.NoError(t, err)
			require.Zero(t, record.Failures)
		}
	})
}

func TestRunStopsWaitingForAGrantAtShutdown(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c, source := f.Consumer("c", WithExternal(0)), sourcetest.New(t)
		source.Publish("m", 1, Envelope{})
		source.Fault = func(_ context.Context, call, _ string) error {
			if call == "open" {
				f.stopServing()
			}
			return nil
		}
		start := time.Now()
		require.NoError(t, c.Run(within(t, 3*time.Second), source, countMessage))
		require.LessOrEqual(t, time.Since(start), 3*time.Second+grace.Period, "in virtual time")
		require.Equal(t, []string{"m0"}, source.Keys("release"))
		source.Fault = nil
		f.serve()
		runUntilEmpty(t, c, source, countMessage)
		require.Equal(t, "1", f.value("count"))
	})
}

func TestLateGrantIsRenewedBeforeTheHandlerStarts(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		var renewed atomic.Bool
		delayGrant := WithObserver(func(d Decision) {
			switch d.Call {
			case "begin":
				<-time.After(shortLease * 3 / 4)
			case "extend":
				renewed.Store(true)
			}
		})
		c := f.Consumer("c", WithExternal(0), WithLease(shortLease), delayGrant)
		require.NoError(t, f.deliver(c, func(ctx context.Context, _ *Work) ([]byte, error) {
			assert.True(t, renewed.Load())
			return nil, sourcetest.Work(ctx, 2*shortLease)
		}))
	})
}
