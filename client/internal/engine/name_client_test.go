package engine_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A journal does not store the name, so a pending registration may be retried under another one.
func TestPendingRegistrationSurvivesANameChange(t *testing.T) {
	for name, tc := range map[string]struct{ before, after []Option }{
		"upgrade":      {before: []Option{WithName("")}},
		"downgrade":    {after: []Option{WithName("")}},
		"another host": {before: []Option{WithName("shop@old-pod")}},
	} {
		t.Run(name, func(t *testing.T) {
			f, journal := newFakeCluster(t, 1), WithJournal(journalPath(t))
			f.SetScript(func(*fake.Node, *kvoncev1.Request) fake.Action { return fake.LoseResponse })
			c := f.open(append(tc.before, journal)...)
			require.Error(t, f.interruptAt(isRegister, func(ctx context.Context) error { return errOf(incr(ctx, c, "a")) }))
			require.Eventually(t, func() bool { return len(f.Registry.View().Clients) == 1 }, testTimeout, time.Millisecond)
			crash(t, c)
			f.SetScript(nil)
			// The last process resumes a completed registration, again under another name.
			for _, options := range [][]Option{tc.after, tc.before} {
				c = f.open(append(options, journal)...)
				require.NoError(t, errOf(incr(testCtx(t), c, "a")))
				require.NoError(t, errOf(c.Increment(testCtx(t), "other", 1)))
				crash(t, c)
			}
			require.Equal(t, "1", string(f.Registry.View().Keys["n"]))
			require.Len(t, f.Registry.View().Clients, 2, "only the first client is left to expire")
		})
	}
}
