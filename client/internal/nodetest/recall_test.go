package nodetest

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/testclient"
)

func TestRecallReturnsATransferThatWasAppliedBeforeACrash(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx, path := t.Context(), journalPath(t)
		f.store("alice", "10")
		c, link := f.overFaultyLink(WithJournal(path))
		require.NoError(t, put(ctx, c, "connected"))
		link.LoseResponses()
		_, err := payBob(within(t, time.Second), c.Labeled("t1"), "12:00")
		require.Equal(t, Unknown, OutcomeOf(err))
		crash(t, c)

		r, err := testclient.RecallUsed(ctx, t, f.another(WithJournal(path)), "t1")
		require.NoError(t, err)
		require.True(t, r.Succeeded)
		require.True(t, r.Replayed)
		require.Equal(t, []OpResult{{Number: 0}, {Number: 10}, {}}, r.Ops)
	})
}

// recalledWrites returns writes of each form that Recall must recognize. The key "text" must exist.
func recalledWrites(ctx context.Context, lock string) map[string]func(Commands) (Result, error) {
	commit := func(txn *Txn) (Result, error) { return txn.Commit(ctx) }
	onlyError := func(_ any, err error) (Result, error) { return Result{}, err }
	return map[string]func(Commands) (Result, error){
		"then": func(c Commands) (Result, error) {
			return commit(c.Txn().If(Exists("text")).Then(OpIncrement("n", 1), OpGet("text")))
		},
		"else": func(c Commands) (Result, error) {
			return commit(c.Txn().If(Absent("text")).Then(OpPut("text", nil)).Else(OpGet("text")))
		},
		"no else": func(c Commands) (Result, error) {
			return commit(c.Txn().If(Absent("text")).Then(OpPut("other", nil)))
		},
		"own lock checks": func(c Commands) (Result, error) {
			return commit(c.Txn().Then(OpCheckLock(lock), OpIncrement("n", 1)).Else(OpCheckLock(lock)))
		},
		"empty":     func(c Commands) (Result, error) { return commit(c.Txn()) },
		"rejection": func(c Commands) (Result, error) { return payBob(ctx, c, "") },
		"failed swap": func(c Commands) (Result, error) {
			return onlyError(c.CompareAndSwap(ctx, Absent("text"), nil))
		},
		"failed swap with KeepTTL": func(c Commands) (Result, error) {
			return onlyError(c.CompareAndSwap(ctx, Absent("text"), nil, KeepTTL()))
		},
		"failed refresh": func(c Commands) (Result, error) {
			return onlyError(c.Refresh(ctx, "missing", time.Hour))
		},
	}
}

// requireSameError requires that a recalled error differs from the original only in its origin.
func requireSameError(t *testing.T, original, recalled error, name string) {
	t.Helper()
	want, _ := errors.AsType[*Error](original)
	got, ok := errors.AsType[*Error](recalled)
	require.True(t, ok, "%s: %v", name, recalled)
	want.Op, want.Meta.Node, want.Meta.Replayed = "recall", "", true
	require.Equal(t, want, got, name)
}

func TestRecallReturnsWhatTheFirstCallGot(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx, lock := t.Context(), f.mustLock(f.Client).Key()
		f.store("text", "v")
		c := f.another(WithJournal(journalPath(t)))
		for name, write := range recalledWrites(ctx, lock) {
			for fences := range 3 {
				label := name + strconv.Itoa(fences)
				commands := c.Labeled(label)
				for range fences {
					commands = commands.Fenced(lock)
				}
				first, firstErr := write(commands)
				recalled, err := testclient.RecallUsed(ctx, t, c, label)
				if firstErr != nil {
					requireSameError(t, firstErr, err, label)
					continue
				}
				require.NoError(t, err, label)
				first.Node, first.Replayed = "", true
				require.Equal(t, first, recalled, label)
			}
		}
	})
}

func TestRecallReturnsACreatedKeyAndTheKeyOfAFailure(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx, c := t.Context(), f.another(WithJournal(journalPath(t)))
		first, err := c.Labeled("entry").Txn().Then(OpPutNext("log/", nil)).Commit(ctx)
		require.NoError(t, err)
		recalled, err := testclient.RecallUsed(ctx, t, c, "entry")
		require.NoError(t, err)
		require.NotEmpty(t, recalled.Ops[0].Key)
		require.Equal(t, first.Ops, recalled.Ops)

		require.ErrorIs(t, errOf(payBob(ctx, c.Labeled("declined"), "")), ErrBelowMin)
		var declined *Error
		require.ErrorAs(t, errOf(testclient.RecallUsed(ctx, t, c, "declined")), &declined)
		require.Equal(t, "alice", declined.Key)
	})
}

func TestRecallKeepsTheResultOfTheCallersOwnLockCheck(t *testing.T) {
	withLocks(t, func(t *testing.T, f *inboxFixture) {
		ctx, lock := t.Context(), f.mustLock(f.Client).Key()
		c := f.another(WithJournal(journalPath(t)))
		first, err := c.Labeled("a").Fenced(lock).Txn().Then(OpCheckLock(lock), OpIncrement("n", 1)).Commit(ctx)
		require.NoError(t, err)
		recalled, err := testclient.RecallUsed(ctx, t, c, "a")
		require.NoError(t, err)
		require.Equal(t, first.Ops, recalled.Ops)
	})
}

func TestRecallNeedsNoKeyPermission(t *testing.T) {
	withInbox(t, func(t *testing.T, f *inboxFixture) {
		ctx, path := t.Context(), journalPath(t)
		f.enableAuthentication()
		defer testclient.DriverOf(f.Client).Stop()
		token := f.issueToken("worker", 0)
		c := f.connect(WithJournal(path), WithToken(token))
		require.NoError(t, errOf(incr(ctx, c, "a")))
		crash(t, c)
		f.permitWorker(false)

		c = f.connect(WithJournal(path), WithToken(token))
		testclient.RequireUnused(t, c, "b")
		require.NoError(t, errOf(testclient.RecallUsed(ctx, t, c, "a")))
		require.ErrorIs(t, errOf(incr(ctx, c, "b")), ErrNotAllowed)
		testclient.RequireUnused(t, c, "b") // A denied write never reaches the log, so it does not keep its label.
		crash(t, c)

		c = f.connect(WithJournal(path), WithToken("invalid"))
		defer testclient.DriverOf(c).Stop()
		testclient.RequireRecallUnknown(ctx, t, c, "a", ErrUnauthenticated)
	})
}
