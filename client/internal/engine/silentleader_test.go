package engine_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestBacklogDelaysTheEscapeFromASilentNodeOnlyAfterATimeout(t *testing.T) {
	// Each limit includes 1 s for the upload of one frame.
	for ephemeral, limit := range map[bool]time.Duration{false: 3 * time.Second, true: 2 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			f.Registry.TtlMs = 5000
			c := f.open(WithTTL(5 * time.Second))
			require.NoError(t, put(testCtx(t), c, "k"))
			if ephemeral {
				testclient.DriverOf(c).MarkOwner()
			}
			f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.Ignore })
			for range 60 {
				go func() { _, _ = c.Put(t.Context(), "large", make([]byte, 64<<10)) }()
			}
			requireLeavesAfter(t, c, limit)

			time.Sleep(100 * time.Millisecond)
			next := currentStream(c)
			time.Sleep(limit + engine.CheckInterval)
			require.True(t, next != nil && next == currentStream(c), "the link may be slow")
		})
	}
}
