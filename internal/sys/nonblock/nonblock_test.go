package nonblock

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func numbered(i int) string { return fmt.Sprintf("%1023d\n", i) }

func TestLogKeepsTheNewestLinesAndCountsTheRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const fitting, lines = maxQueuedBytes / 1024, 3000
		r, w := io.Pipe()
		l := NewLog(w)
		_, _ = io.WriteString(l, numbered(0))
		synctest.Wait()
		require.NoError(t, l.Err())
		want := numbered(0)
		for i := 1; i <= lines; i++ {
			_, _ = io.WriteString(l, numbered(i))
		}
		var rest strings.Builder
		for i := lines - fitting + 1; i <= lines; i++ {
			rest.WriteString(numbered(i))
		}
		time.Sleep(Patience + time.Second)
		require.ErrorAs(t, l.Err(), new(*StallError))
		require.EqualValues(t, lines-fitting, l.Dropped())

		go func() { w.CloseWithError(l.Close()) }()
		got, err := io.ReadAll(r)
		require.NoError(t, err)
		require.True(t, want+rest.String() == string(got), "got %d bytes", len(got))
		require.NoError(t, l.Err())
	})
}

func TestSlowReaderGetsTheLastLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var last string
		l := NewLog(writerFunc(func(b []byte) (int, error) {
			time.Sleep(100 * time.Millisecond)
			last = string(b)
			return len(b), nil
		}))
		for i := range 1000 {
			_, _ = io.WriteString(l, numbered(i))
		}
		_, _ = io.WriteString(l, "exiting\n")
		require.NoError(t, l.Close())
		require.Equal(t, "exiting\n", last)
	})
}

func TestCopyReleasesTheProducerWhileTheDestinationHangs(t *testing.T) {
	for name, cancelled := range map[string]bool{"stalled": false, "cancelled": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				var want error = &StallError{time.Minute}
				if cancelled {
					want = context.Canceled
					time.AfterFunc(time.Second, cancel)
				}
				var m Monitor
				r, hung := io.Pipe()
				released, copied := make(chan error), make(chan error)
				go func() {
					copied <- Copy(ctx, hung, time.Minute, &m, func(w io.Writer) error {
						_, err := w.Write(make([]byte, 1<<20))
						released <- err
						return err
					})
				}()
				require.Equal(t, want, <-released)
				time.Sleep(2 * time.Minute)
				require.Error(t, m.Err())
				require.NoError(t, r.Close())
				require.Equal(t, want, <-copied)
			})
		})
	}
}

func TestCopyReportsAFailureOfEitherSide(t *testing.T) {
	failure := errors.New("no space")
	write := func(w io.Writer) error { _, err := w.Write([]byte("x")); return err }
	full := writerFunc(func([]byte) (int, error) { return 0, failure })
	require.ErrorIs(t, Copy(t.Context(), full, time.Minute, &Monitor{}, write), failure)
	require.ErrorIs(t, Copy(t.Context(), io.Discard, time.Minute, &Monitor{}, func(io.Writer) error { return failure }), failure)
}

func TestHostsFallBackOnlyWhileDNSIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type response struct {
			ips   []string
			err   error
			delay time.Duration
		}
		var dns atomic.Pointer[response]
		h := &Hosts{Lookup: func(context.Context, string) ([]string, error) {
			r := dns.Load()
			time.Sleep(r.delay)
			return r.ips, r.err
		}}
		down := response{err: &net.DNSError{IsTimeout: true}, delay: 10 * time.Second}
		for i, step := range []struct {
			response
			want string
		}{
			{down, "peer:1"},
			{response{ips: []string{"127.0.0.1"}}, "peer:1"},
			{response{ips: []string{"127.0.0.1"}}, "peer:1"},
			{down, "127.0.0.1:1"},
			{response{err: &net.DNSError{IsTemporary: true}}, "127.0.0.1:1"},
			{response{ips: []string{"::1"}, delay: time.Second}, "127.0.0.1:1"},
			{down, "[::1]:1"}, // The slow response was not wasted.
			{response{err: &net.DNSError{IsNotFound: true}}, "peer:1"},
			{down, "peer:1"},
		} {
			dns.Store(&step.response)
			require.Equal(t, step.want, h.Dialable("peer:1"), "step %d", i)
			time.Sleep(time.Minute)
		}
	})
}
