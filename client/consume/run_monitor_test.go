package consume_test

import (
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/sourcetest"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

func TestMonitorShowsAnOutageAndItsEnd(t *testing.T) {
	withRunFixture(t, func(t *testing.T, f *runFixture) {
		var m Monitor
		require.Zero(t, m.Status())
		f.startWith(countingStore(new(atomic.Int64), sourcetest.DownFor(time.Hour/2, errInjected)), WithMonitor(&m))
		f.advance(10 * time.Minute)
		require.Equal(t, WorkerStatus{Running: true}, m.Status(), "an idle worker is not stalled")

		f.Publish("m", 10, Envelope{})
		f.advance(5 * time.Minute)
		status := m.Status()
		require.WithinDuration(t, time.Now(), status.LastErrorAt, time.Minute)
		require.Equal(t, WorkerStatus{Running: true, BreakerOpen: true, Pending: 10, Stalled: 5 * time.Minute,
			LastError: errInjected, LastErrorAt: status.LastErrorAt}, status)

		f.advance(17 * time.Minute)
		status = m.Status()
		require.WithinDuration(t, time.Now(), status.LastSuccess, 2*time.Minute)
		require.Equal(t, WorkerStatus{Running: true, LastSuccess: status.LastSuccess,
			LastError: errInjected, LastErrorAt: status.LastErrorAt}, status)

		require.NoError(t, f.stop())
		require.False(t, m.Status().Running)
	})
}

func TestNoLongWaitIsSilent(t *testing.T) {
	const hanging, waiting = "an attempt has not finished", "a message is still unfinished"
	for name, test := range map[string]struct {
		attempt time.Duration
		result  Attempt
		want    string
	}{
		"hung handler": {time.Hour, attemptSucceeded, hanging},
		"routine wait": {time.Second, Attempt{Action: ActionRetry, Delay: time.Second, Routine: true}, waiting},
		"slow success": {29 * time.Second, attemptSucceeded, ""},
	} {
		t.Run(name, func(t *testing.T) {
			withRunFixture(t, func(t *testing.T, f *runFixture) {
				var log lockedbuffer.Buffer
				f.logger = slog.New(slog.NewTextHandler(&log, nil))
				f.Publish("m", 3, Envelope{})
				f.start(attemptsTake(test.attempt, test.result))
				f.advance(3 * time.Minute)
				if test.want == "" {
					require.Empty(t, log.String())
					return
				}
				require.Equal(t, 3, strings.Count(log.String(), "\n"), "one line per minute")
				require.Regexp(t, "^(.*"+test.want+".* key=m[0-2] .*\n)+$", log.String())
			})
		})
	}
}
