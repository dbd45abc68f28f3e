package nodetest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
)

func TestStaleMessagesCauseFewWarnings(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		c := f.Consumer("c")
		for i := range uint64(13) {
			m := Message{Key: fmt.Sprint(i), Entity: "alice", Sequence: 20 - i}
			require.True(t, handleOnce(t.Context(), c, m, returning(nil)).acked)
		}
		require.Equal(t, 2, strings.Count(f.log.String(), `WARN msg="dropped a stale message`))
		require.Regexp(t, "key=10 .*count=10 .*reconcile", f.log.String())
	})
}
