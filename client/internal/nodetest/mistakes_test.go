package nodetest

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

func TestCallThatCanWaitForeverWarnsInAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log lockedbuffer.Buffer
		f := newFakeCluster(t, 1)
		c := f.open(WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		putAfterOutage := func(ctx context.Context, outage time.Duration) (warnings int) {
			f.SetLeader("")
			time.AfterFunc(outage, func() { f.SetLeader("n1") })
			_, err := c.Put(ctx, "k", nil)
			require.NoError(t, err)
			return strings.Count(log.String(), "no deadline")
		}
		require.Zero(t, putAfterOutage(context.Background(), 5*time.Second))
		require.Zero(t, putAfterOutage(within(t, time.Hour), 40*time.Second))
		require.Equal(t, 1, putAfterOutage(context.Background(), 40*time.Second))
	})
}

func TestCloseWarnsOfARunningHandler(t *testing.T) {
	for mode, options := range allModes {
		withInbox(t, func(t *testing.T, f *inboxFixture) {
			for _, key := range []string{"finished", "running"} {
				c, early := f.connect(), key == "running"
				_, err := c.Consumer("c", options...).Handle(testCtx(t), Message{Key: key}, preceded(func() {
					if early {
						require.NoError(t, c.Close(testCtx(t)))
					}
				}, returning(nil)))
				require.NoError(t, c.Close(testCtx(t)))
				require.Equal(t, early, err != nil, mode)
				require.Equal(t, early, strings.Contains(f.log.String(), "handlers are running"), mode)
			}
		})
	}
}
