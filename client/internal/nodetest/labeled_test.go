package nodetest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/testclient"
)

// payBob moves 10 from alice to bob. Its note stands for a value that differs in each attempt,
// such as the current time.
func payBob(ctx context.Context, c Commands, note string) (Result, error) {
	debit := OpIncrementWithMin("alice", -10, 0)
	credit := OpIncrement("bob", 10)
	return c.Txn().Then(debit, credit, OpPut("note", []byte(note))).Commit(ctx)
}

func TestG4AppliedTransferIsNotReportedAsFailed(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx, path := t.Context(), journalPath(t)
		f.store("alice", "10")
		c, link := f.overFaultyLink(WithJournal(path))
		require.NoError(t, put(ctx, c, "connected"))
		link.LoseResponses()
		_, err := payBob(within(t, time.Second), c.Labeled("t1"), "12:00")
		require.Equal(t, Unknown, OutcomeOf(err))
		crash(t, c)

		_, err = payBob(ctx, f.another(WithJournal(path)).Labeled("t1"), "12:01")
		require.Equal(t, "10", f.value("bob"))
		testclient.RequireLabelUsed(t, err)
	})
}
