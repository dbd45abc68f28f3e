package nodetest

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
)

func TestEveryLogLineAboutAMessageHasItsCorrelationID(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		source, failed := sourcetest.New(t), map[string]bool{}
		source.Fault = func(_ context.Context, call, _ string) (err error) {
			source.Locked(func() {
				if (call == "dead" || call == "heartbeat") && !failed[call] {
					failed[call], err = true, errInjected
				}
			})
			return err
		}
		source.Publish("m", 1, Envelope{Message: Message{CorrelationID: "order-7"}, HeartbeatInterval: 100 * time.Millisecond})
		runUntilEmpty(t, f.Consumer("c", WithMaxAttempts(2)), source, func(context.Context, *Work) ([]byte, error) { panic("boom") })
		lines := 0
		for line := range strings.Lines(f.log.String()) {
			if strings.Contains(line, "key=m0") {
				lines++
				require.Contains(t, line, "correlation=order-7")
			}
		}
		require.GreaterOrEqual(t, lines, 7)
	})
}

func TestRunLogsAClusterOutage(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		source := sourcetest.New(t)
		source.Publish("m", 2, Envelope{OrderKey: "k"})
		runUntilEmpty(t, f.Consumer("c"), source, func(ctx context.Context, w *Work) ([]byte, error) {
			if w.Message.Key == "m0" {
				f.stopServing()
				time.AfterFunc(100*time.Second, f.serve)
			} else {
				time.Sleep(3 * outageCheckInterval) // A slow handler is not an outage.
			}
			return countMessage(ctx, w)
		})
		require.Equal(t, 2, strings.Count(f.log.String(), "the cluster is not responding"))
		require.Equal(t, 1, strings.Count(f.log.String(), "the cluster is responding again"))
	})
}

func TestHeadersReachTheHandlerWithoutChangingTheFingerprint(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		source := sourcetest.New(t)
		for _, trace := range []string{"first", "second"} {
			source.Publish("m", 1, Envelope{OrderKey: "k",
				Message: Message{Topic: "payments", Headers: Headers{"Traceparent": {trace}, "empty": nil}}})
		}
		var seen []string
		runUntilEmpty(t, f.Consumer("c", WithoutLease()), source, func(ctx context.Context, w *Work) ([]byte, error) {
			h := w.Message.Headers
			seen = append(seen, w.Message.Topic+" "+h.Get("traceparent")+h.Get("empty")+h.Get("missing"))
			return countMessage(ctx, w)
		})
		require.Equal(t, []string{"payments first", "payments second"}, seen)
		require.Equal(t, "1", f.value("count"))
		require.Empty(t, source.Keys("dead"))
	})
}
