package replica

import (
	"bytes"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica/fairqueue"
)

func TestSlowEntryIsLoggedWithItsCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		p, log := startProposer(t)
		p.slowEntries.log = slog.New(slog.NewTextHandler(&out, nil))
		for _, took := range []time.Duration{time.Millisecond, time.Second, time.Second} {
			p.Propose(Proposal{Caller: fairqueue.Caller{Client: 7, User: "app", Address: "host:1"}, Messages: 1000,
				Item: &fsm.Item{Kind: fsm.ItemUnregistered, Command: []byte("x")}, Waiter: IgnoreResult{}})
			f := <-log.entries
			f.resp = applied{results: make([]fsm.Result, 1), took: took}
			f.done <- nil
			synctest.Wait()
		}
		require.Regexp(t, `^[^\n]*slow to apply.* client=7 user=app address=host:1 caller_requests=1000 .*took=1s[^\n]*\n$`, out.String())
	})
}
