package engine_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestLockContextDetectsExpiryAfterProcessPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.Registry.TtlMs = uint64(DefaultLockTTL.Milliseconds())
		joined := &kvoncev1.CommandResult{Succeeded: true, Ops: []*kvoncev1.OpResult{{Number: 1}}}
		granted := &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED, Index: 1,
			Result: &kvoncev1.Response_Command{Command: joined}}
		f.SetScript(fake.Writes(fake.Always(fake.Action{Response: granted})))
		l, err := f.open().Lock(testCtx(t), "job")
		require.NoError(t, err)
		f.Stop()
		<-time.After(time.Second)
		testclient.DriverOf(l).MarkOwner().StopTimer()
		<-time.After(time.Until(l.ValidUntil()) - time.Millisecond)
		require.NoError(t, context.Cause(l.Context()))
		<-time.After(time.Millisecond)
		require.Error(t, l.Context().Err())
	})
}
