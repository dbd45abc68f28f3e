package engine_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestJournalTakesTheMaximumTTLOfANodeOf0110(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		requested := make(chan time.Duration, 10)
		f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
			if r.GetRegister() == nil {
				return fake.Serve
			}
			ttl := time.Duration(r.GetRegister().GetTtlMs()) * time.Millisecond
			requested <- ttl
			if ttl <= time.Hour {
				return fake.Serve
			}
			rejection := fake.Reject(kvoncev1.Code_INVALID)
			rejection.Response.Message = "the TTL of a client, session or lock must be 5000 to 3600000 ms " +
				"(settings client_ttl_min_ms and client_ttl_max_ms)"
			return rejection
		})
		require.NoError(t, put(testCtx(t), f.open(WithJournal(journalPath(t))), "k"))
		require.Len(t, requested, 2)
		require.Equal(t, 24*time.Hour, <-requested)
		require.Equal(t, time.Hour, <-requested)
	})
}
