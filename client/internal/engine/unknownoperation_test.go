package engine_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/client/internal/testclient"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// The lost attempt cannot have run, but only the log can confirm that it never will.
func TestUnknownOperationAfterALostAttemptLeavesItsLabelFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ofOldNode := fake.Reject(kvoncev1.Code_INVALID_ARGUMENT)
		ofOldNode.Response.Message = "then_ops[0] is of an unknown kind"
		f := newFakeCluster(t, 1)
		c := f.open(WithJournal(journalPath(t)))
		for label, rejection := range map[string]fake.Action{"hold": fake.Reject(kvoncev1.Code_UNKNOWN_COMMAND), "old": ofOldNode} {
			var attempts atomic.Int64
			f.SetScript(func(_ *fake.Node, r *kvoncev1.Request) fake.Action {
				if !fake.IsWrite(r) && !fake.IsCancel(r) {
					return fake.Serve
				}
				// An old node cannot read the cancellation either, until it is upgraded.
				switch n := attempts.Add(1); {
				case n == 1:
					return fake.Disconnect
				case fake.IsWrite(r), label == "old" && n < 5:
					return rejection
				}
				return fake.Serve
			})
			_, err := incr(t.Context(), c, label)
			requireNotApplied(t, ErrInvalid, err)
			require.ErrorContains(t, err, "UNKNOWN_COMMAND")
			testclient.RequireUnused(t, c, label)
		}
		crash(t, c)
	})
}
