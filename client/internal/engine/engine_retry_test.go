package engine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A stream counts as unresponsive if one request gets no response for too long, even if other
// requests are getting responses.
func TestOneStalledRequestMarksStreamUnresponsive(t *testing.T) {
	l := newStream("a", "n", nil)
	timing := defaultTiming()
	now := time.Unix(0, 0)
	stalled := l.send(attempt{at: now})
	for range 20 {
		now = now.Add(time.Second)
		tag := l.send(attempt{at: now})
		_, ok := l.take(tag, now)
		require.True(t, ok)
		l.noteReceived(1<<20, now)
		require.Equal(t, now.Sub(time.Unix(0, 0)) > timing.response, l.unresponsive(&timing, now))
	}
	_, ok := l.take(stalled, now)
	require.True(t, ok)
	require.False(t, l.unresponsive(&timing, now.Add(time.Hour)), "no request is in flight")
}

func TestStreamIsUnresponsiveOnceADownloadStops(t *testing.T) {
	l := newStream("a", "n", nil)
	timing := defaultTiming()
	l.send(attempt{at: time.Unix(0, 0)})
	for second := range int64(40) {
		now, received := time.Unix(second, 0), uint64(10_000)
		if second > 30 {
			received = 40 // a ping
		}
		l.noteReceived(received, now)
		require.Equal(t, second > 32, l.unresponsive(&timing, now), "after %d s", second)
	}
}

func TestDownloadDoesNotPostponeTheRescueOfALifetime(t *testing.T) {
	l := newStream("a", "n", &identity{lifetime: &Lifetime{}})
	l.send(attempt{at: time.Unix(0, 0)})
	l.noteReceived(10_000, time.Unix(1, 0))
	l.noteReceived(10_000, time.Unix(2, 0))
	require.True(t, l.endangersLifetime(time.Unix(2, 0)))
}

func TestFastUploadRestoresTheResponseTimeout(t *testing.T) {
	timing := defaultTiming()
	for took, restored := range map[time.Duration]bool{time.Millisecond: true, 4 * time.Second: false} {
		l := newStream("a", "n", nil)
		l.take(l.send(attempt{call: &call{timeouts: 3}, size: FrameBytes, at: time.Unix(0, 0)}), time.Unix(0, 0).Add(took))
		l.send(attempt{size: FrameBytes, at: time.Unix(10, 0)})
		require.Equal(t, restored, l.unresponsive(&timing, time.Unix(14, 0)))
	}
}

// The response timeout grows with the number of bytes in flight, to allow for slow connections.
func TestResponseTimeoutGrowsWithBytesInFlight(t *testing.T) {
	l := newStream("a", "n", nil)
	timing := defaultTiming()
	l.send(attempt{size: MaxRequestBytes, at: time.Unix(0, 0)})
	require.False(t, l.unresponsive(&timing, time.Unix(6, 0)))
	require.True(t, l.unresponsive(&timing, time.Unix(60, 0)))
}
