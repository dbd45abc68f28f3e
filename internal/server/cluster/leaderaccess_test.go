package cluster

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestFollowerReportsALeaderThatItCannotCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var leader, reported atomic.Value
		var code atomic.Uint32
		leader.Store("n1")
		reported.Store("")
		go watchAccess(t.Context(), func() string { return leader.Load().(string) },
			func(context.Context, string) error { return status.Error(codes.Code(code.Load()), "") },
			func(_, why string) { reported.Store(why) })
		after := func(c codes.Code, calls time.Duration) any {
			code.Store(uint32(c))
			time.Sleep(calls * accessInterval)
			synctest.Wait()
			return reported.Load()
		}

		require.Empty(t, after(codes.Unimplemented, 10))
		require.Empty(t, after(codes.DeadlineExceeded, accessFailures-1))
		require.Empty(t, after(codes.OK, 1))
		require.Contains(t, after(codes.DeadlineExceeded, accessFailures), "n1 does not respond")
		leader.Store("n2")
		require.Empty(t, after(codes.Unavailable, 1))
		require.Contains(t, after(codes.Unavailable, 10), "n2 does not respond")
		require.Empty(t, after(codes.OK, 1))
	})
}
