package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/access"
)

func TestSourceKeysOfResultsAreStoredAtLevel3AndAbove(t *testing.T) {
	for level, want := range map[uint64][]string{2: nil, 3: {"n..", "a..b"}} {
		w := newWorld(t)
		w.apply(&Entry{NewLevel: level})
		require.Zero(t, w.run(&Command{Kind: SetAccess, Access: []access.Change{
			{Verb: access.SetRole, Role: access.Role{Name: "r", Grants: []access.Grant{{Permission: access.Administer}}}},
			{Verb: access.SetUser, User: access.User{Name: "u", Roles: []string{"r"}}},
			{Verb: access.Enable},
		}}).Failure)
		c := message(messageCall(inbox.Process, "m", "x"), increment("unused", 1))
		c.Inbox.RecordFailed = true
		c.Txn.Compares = []Compare{{Key: []byte("missing"), Target: TargetVersion, Relation: Greater}}
		c.Txn.Else = []Op{put("k", "v"), increment("n", 1), {Kind: ReadRange, Key: []byte("a"), End: []byte("b")}}
		require.Equal(t, inbox.Processed, w.status(c))
		w.s = restored(t, snapshotOf(t, w.s))
		var got []string
		for _, s := range w.run(message(messageCall(inbox.Process, "m", "x"))).Sources {
			require.Equal(t, len(s.End) > 0, s.Range)
			got = append(got, string(s.Key)+".."+string(s.End))
		}
		require.Equal(t, want, got)

		w.s.settings[InboxResultBytes] = 100
		long := message(messageCall(inbox.Process, "long", "x"), increment(string(make([]byte, 200)), 1))
		require.Zero(t, w.run(long).Failure, "a result that fits at level 2 fits at level 3")
	}
}
