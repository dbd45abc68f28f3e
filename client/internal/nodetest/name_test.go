package nodetest

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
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
