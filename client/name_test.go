package client

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestClientNames(t *testing.T) {
	host, err := os.Hostname()
	require.NoError(t, err)
	program := `[\w.-]+@` + regexp.MustCompile(`[^\w.-]+`).ReplaceAllString(host, "_")
	process := fmt.Sprint(program, ":", os.Getpid())
	longest := strings.Repeat("n", 256)
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		for _, tc := range []struct {
			option      Option
			name, locks string
		}{
			{WithTTL(0), process, process + `\(locks\)`},
			{WithJournal(journalPath(t)), program, process + `\(locks\)`},
			{WithName(""), "", "locks"},
			{WithName("shop"), "shop", `shop \(locks\)`},
			{WithName(longest), longest, longest},
		} {
			c := f.another(tc.option, WithEagerRegistration())
			f.mustLock(c)
			page, err := c.ListClients(t.Context(), 0, 0)
			require.NoError(t, err)
			newest := page.GetClients()[len(page.GetClients())-2:]
			require.Regexp(t, "^"+tc.name+"$", newest[0].GetName())
			require.Regexp(t, "^"+tc.locks+"$", newest[1].GetName())
			require.NoError(t, c.Close(t.Context()))
		}
	})
}

func TestNamePartsAreShortAndPlain(t *testing.T) {
	require.Equal(t, "unknown", namePart(""))
	require.Equal(t, "my_app_-1.2", namePart("my app\xff\né-1.2"))
	require.Len(t, namePart(strings.Repeat("xé", 300)), maxNamePart)
}

// A journal does not store the name, so a pending registration may be retried under another one.
func TestPendingRegistrationSurvivesANameChange(t *testing.T) {
	for name, tc := range map[string]struct{ before, after []Option }{
		"upgrade":      {before: []Option{WithName("")}},
		"downgrade":    {after: []Option{WithName("")}},
		"another host": {before: []Option{WithName("shop@old-pod")}},
	} {
		t.Run(name, func(t *testing.T) {
			f, journal := newFakeCluster(t, 1), WithJournal(journalPath(t))
			f.setScript(func(*fakeNode, *kvoncev1.Request) action { return loseResponse })
			c := f.open(append(tc.before, journal)...)
			require.Error(t, f.interruptAt(isRegister, func(ctx context.Context) error { return err1(incr(ctx, c, "a")) }))
			require.Eventually(t, func() bool { return len(f.registry.view().clients) == 1 }, testTimeout, time.Millisecond)
			crash(t, c)
			f.setScript(nil)
			// The last process resumes a completed registration, again under another name.
			for _, options := range [][]Option{tc.after, tc.before} {
				c = f.open(append(options, journal)...)
				require.NoError(t, err1(incr(testCtx(t), c, "a")))
				require.NoError(t, err1(c.Increment(testCtx(t), "other", 1)))
				crash(t, c)
			}
			require.Equal(t, "1", string(f.registry.view().keys["n"]))
			require.Len(t, f.registry.view().clients, 2, "only the first client is left to expire")
		})
	}
}
