package engine

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Labels expire by cluster time, so a jump of the local clock, even by years, does not make a
// labeled command run again.
func TestLabelsExpireByClusterTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEngine(&Config{})
		require.NoError(t, e.restore(&journal.State{}))
		j, err := journal.Open(journalPath(t))
		require.NoError(t, err)
		decide := func(label string) {
			c := newCommand(kindWrite, Command{Op: "put", Proto: &kvoncev1.Command{}})
			c.label, c.seq, c.identity = label, 1, &identity{}
			e.recorder.sent(c)
			e.recordResponse(c, appliedWithResponse, &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED, ClusterTimeMs: 1000})
			e.recorder.resolved(c)
			require.NoError(t, j.Write(e.recorder.take))
		}
		decide("a")
		time.Sleep(10 * 365 * 24 * time.Hour)
		decide("b")
		known, err := j.Find("a")
		require.NoError(t, err)
		require.NotNil(t, known.Response)
		require.NoError(t, j.Close())
	})
}
