package fsm

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/registry"
)

// contents writes a snapshot of s and returns its summary.
func contents(t testing.TB, s *State) *Contents {
	t.Helper()
	c, err := ReadContents(bytes.NewReader(snapshotOf(t, s)))
	require.NoError(t, err)
	return c
}

func TestReadContentsSummarizesSnapshotAndDetectsCorruption(t *testing.T) {
	s := stateWithAllRecordKinds(t)
	c := contents(t, s)
	require.Equal(t, s.Digest(), c.Digest)
	require.Equal(t, []uint64{uint64(s.Keys()), 1, 1, 0, 1}, []uint64{c.Keys, c.Clients, c.Messages, c.Requests, c.DeadLetters})
	require.Equal(t, []any{s.Index(), s.Term(), s.Time(), s.Revision(), s.ClusterName(), s.ClusterID()},
		[]any{c.Index, c.Term, c.Time, c.Revision, c.ClusterName, c.ClusterID})
	snapshot := snapshotOf(t, s)
	for i := range snapshot {
		corrupt := bytes.Clone(snapshot)
		corrupt[i] ^= 1
		_, err := ReadContents(bytes.NewReader(corrupt))
		require.Error(t, err, "byte %d", i)
	}
}

// A restore keeps the data, stored message responses and cluster time. It drops the nodes and
// clients, and moves the counters past those of the old cluster.
func TestRestoreKeepsDataAndResetsClusterIdentity(t *testing.T) {
	w := &world{t: t, s: stateWithAllRecordKinds(t)}
	a := w.register(3)
	w.request(3, a, 1, 1, opCommand(increment("n", 1)))
	before, time := contents(t, w.s), w.s.Time()
	revision := w.s.Revision()
	w.s.Restore("other", ID{9})
	w.s = restored(t, snapshotOf(t, w.s))

	after := contents(t, w.s)
	require.Equal(t, before.DataDigest, after.DataDigest)
	require.NotEqual(t, before.Digest, after.Digest)
	require.Equal(t, []any{"other", ID{9}, time}, []any{w.s.ClusterName(), w.s.ClusterID(), w.s.Time()})
	require.GreaterOrEqual(t, w.s.Level(), uint64(jumpLevel), "older versions must not load a restored state")
	_, known := w.s.Node("n1")
	require.False(t, known, "node records must be dropped so that an ID can be reused with a new directory")

	require.Equal(t, "2", w.value("n"))
	require.Equal(t, inbox.Duplicate, w.run(message(messageCall(inbox.Process, "m1", "x"), increment("n", 1))).Inbox.Status)
	require.Equal(t, "2", w.value("n"))
	require.Greater(t, w.run(opCommand(put("k", "new"))).Revision, revision+fallbackJump/2, "revisions of the old cluster must not be reused")
	granted := w.run(message(messageCall(inbox.Begin, "m2", "x")))
	require.Greater(t, granted.Inbox.Fence, uint64(fallbackJump))
	require.Greater(t, w.register(4), uint64(fallbackJump))
}

// The old cluster may have kept running after the backup, so the outcome of a client's later
// requests is unknown. The restored cluster executes none of that client's requests, but still
// replays stored responses.
func TestRestoredClusterReportsOnlyKnownOutcomes(t *testing.T) {
	w := newWorld(t)
	a, expired := w.register(1), w.register(2)
	w.request(1, a, 1, 1, opCommand(increment("n", 1)))
	first := w.request(1, a, 2, 2, opCommand(increment("n", 1)))
	w.apply(&Entry{Items: []Item{{Kind: ItemClose, Close: Close{Client: expired, Verifier: verifierOf(2), First: 1, Unresolved: true}}}})
	for id := range byte(2) { // a client may miss more than one restore
		w.s.Restore("test", ID{9, id})
		w.s = restored(t, snapshotOf(t, w.s))
		for _, c := range []struct {
			verifier, client, seq uint64
			code                  registry.Code
			outcome               registry.Outcome
		}{{1, a, 1, registry.Stale, registry.Unknown}, {1, a, 2, registry.Done, registry.Applied}, {1, a, 3, registry.Expired, registry.Unknown},
			{2, expired, 1, registry.Expired, registry.Unknown}, {7, a, 2, registry.WrongSecret, registry.Refused}} {
			r := w.request(c.verifier, c.client, c.seq, 1, opCommand(increment("n", 1)))
			require.Equal(t, []any{c.code, c.outcome}, []any{r.Code, r.Outcome}, "%+v", c)
			if c.code == registry.Done {
				require.True(t, r.Replayed)
				require.Equal(t, first.Bytes, r.Bytes)
			}
			cancel := Request{Seq: c.seq, Progress: registry.Progress{First: 1}, Cancel: true}
			r = w.apply(&Entry{Items: []Item{{Kind: ItemGroup, Group: Group{Client: c.client, Verifier: verifierOf(c.verifier), Requests: []Request{cancel}}}}})[0]
			require.Equal(t, c.outcome, r.Outcome, "%+v", c)
		}
		require.Equal(t, "2", w.value("n"))
	}
}

// A restored cluster records its predecessors, and the list survives a snapshot. A clone with a
// different name has no predecessors.
func TestRestoreRecordsPredecessorsUnlessRenamed(t *testing.T) {
	s := stateWithAllRecordKinds(t)
	name, first := s.ClusterName(), s.ClusterID()
	last := Predecessor{first, s.Index(), s.Term()}
	replaces := func(s *State, id ID) bool { _, ok := s.Replaces(id); return ok }
	require.False(t, replaces(s, first))
	s.Restore(name, ID{1})
	other := s.Copy()
	s.Restore(name, ID{2})
	other.Restore("copy", ID{3})
	s, other = restored(t, snapshotOf(t, s)), restored(t, snapshotOf(t, other))
	got, ok := s.Replaces(first)
	require.Equal(t, []any{last, true}, []any{got, ok})
	require.True(t, replaces(s, ID{1}))
	require.False(t, replaces(s, ID{2}) || replaces(s, ID{3}))
	require.False(t, replaces(other, first) || replaces(other, ID{1}))
	r := canon.NewReader([]byte{0})
	decodePredecessors(r)
	require.ErrorIs(t, r.Err(), canon.ErrNotCanonical, "an empty list must be omitted")
}
