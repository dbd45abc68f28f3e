package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

func TestNewInboxCallsAreUnknownBelowLevel3(t *testing.T) {
	w := newWorld(t)
	for _, level := range []uint64{0, 2, 3} {
		w.apply(&Entry{NewLevel: level})
		for kind := inbox.Release; kind <= inbox.ResumeAll; kind++ {
			c := message(inbox.Call{Kind: kind})
			require.EqualValues(t, 3, c.Level())
			require.Equal(t, level < 3, w.run(c).Failure == UnknownCommand, "kind %d at level %d", kind, level)
		}
	}
}

// Below level 4, the new kinds and fields fail exactly as they do on a node that does not know them.
func TestStopsAndConditionsAreUnknownBelowLevel4(t *testing.T) {
	alone := messageCall(inbox.Begin, "m", "x")
	alone.Alone = true
	for level, known := range map[uint64]bool{3: false, 4: true} {
		w := newWorld(t)
		w.apply(&Entry{NewLevel: level})
		for _, x := range []struct {
			call    inbox.Call
			failure Failure
		}{
			{alone, InvalidCommand},
			{inbox.Call{Kind: inbox.Discard, Key: alone.Key, IfVersion: "v"}, InvalidCommand},
			{inbox.Call{Kind: inbox.Stop, Key: alone.Key}, UnknownCommand},
			{inbox.Call{Kind: inbox.Unstop, Key: alone.Key}, UnknownCommand},
			{inbox.Call{Kind: inbox.RetryCorrected, Key: alone.Key, NewFingerprint: "y"}, UnknownCommand},
		} {
			c := message(x.call)
			require.EqualValues(t, 4, c.Level())
			require.Equal(t, !known, w.run(c).Failure == x.failure, "kind %d at level %d", c.Kind, level)
		}
	}
}

// Cluster time can stand still, so only the log index tells the two dead letters apart.
func TestRecreatedDeadLetterHasAnotherVersion(t *testing.T) {
	w := newWorld(t)
	w.apply(&Entry{NewLevel: stopLevel})
	w.run(message(messageCall(inbox.Process, "m", "x")))
	conflict := message(messageCall(inbox.Process, "m", "y"))
	w.run(conflict)
	d, ok := w.s.Inbox().DeadLetter(conflict.Inbox.Key, "y")
	require.True(t, ok)
	discard := message(inbox.Call{Kind: inbox.Discard, Key: d.Key, Fingerprint: "y", IfVersion: d.Version()})
	require.Equal(t, inbox.Changed, w.status(discard))
	w.run(conflict)
	require.Equal(t, InboxFailure+Failure(inbox.VersionChanged), w.run(discard).Failure)
}

func TestStopSurvivesSnapshotAndRestore(t *testing.T) {
	w := newWorld(t)
	w.apply(&Entry{NewLevel: stopLevel})
	process := messageCall(inbox.Process, "m", "x")
	w.run(message(inbox.Call{Kind: inbox.Stop, Key: process.Key}))
	w.s = restored(t, snapshotOf(t, w.s))
	w.s.Restore(w.s.ClusterName(), ID{9})
	require.True(t, w.run(message(process, put("k", "v"))).Inbox.Stopped)
	require.Equal(t, "-", w.value("k"))
	w.run(message(inbox.Call{Kind: inbox.Unstop, Key: process.Key}))
	require.Equal(t, inbox.Processed, w.status(message(process)))
}

// Responses are part of the replicated state, so the fields added in level 3 must stay empty while
// some members may still run an older version.
func TestMessageFailuresAreTrackedAtLevel3AndAbove(t *testing.T) {
	for level, tracked := range map[uint64]bool{2: false, 3: true} {
		w := newWorld(t)
		w.apply(&Entry{NewLevel: level})
		begin := messageCall(inbox.Begin, "m", "x")
		begin.External = true
		abandon := message(inbox.Call{Kind: inbox.Abandon, Key: begin.Key, Reason: "timeout"})
		abandon.Inbox.Fence = w.run(message(begin)).Inbox.Fence
		a := w.run(abandon).Inbox
		require.Equal(t, tracked, a.Failures == 1)
		require.Equal(t, tracked, a.MaybeSent)
		r, _ := restored(t, snapshotOf(t, w.s)).Inbox().Get(abandon.Inbox.Key)
		require.Equal(t, tracked, r.LastError == "timeout")

		first, second := messageCall(inbox.Process, "first", "x"), messageCall(inbox.Process, "second", "x")
		first.Entity, second.Entity = "e", "e"
		w.run(message(first))
		require.Equal(t, tracked, w.run(message(second)).Inbox.SameSequence)
	}
}

func TestRestoredStateCanStartWithConsumersPaused(t *testing.T) {
	for _, level := range []uint64{0, 2, 3} {
		w := newWorld(t)
		w.apply(&Entry{NewLevel: level})
		backup := snapshotOf(t, w.s)
		member := func() []byte {
			s := restored(t, backup)
			s.Restore(s.ClusterName(), ID{9})
			s.PauseConsumers()
			return snapshotOf(t, s)
		}
		require.Equal(t, member(), member())
		w.s = restored(t, member())

		unseen := message(messageCall(inbox.Process, "m", "x"), put("k", "v"))
		require.Equal(t, inbox.DetailPaused, w.run(unseen).Detail)
		require.Equal(t, "-", w.value("k"))
		request := messageCall(inbox.Process, "m", "x")
		request.ConsumerKey = inbox.ConsumerKey{Scope: inbox.ScopeHTTP, Name: "\x00put"}
		require.Equal(t, inbox.Processed, w.status(message(request)))
		require.Equal(t, inbox.Changed, w.status(message(inbox.Call{Kind: inbox.Resume})))
		require.Equal(t, inbox.Processed, w.status(unseen))

		w.s.Restore("clone", ID{10})
		require.True(t, w.s.Inbox().AllPaused(), "a pause survives a plain restore")
	}
}

func TestUnsetSequenceAndElseBranchAreUnknownBelowLevel6(t *testing.T) {
	unset, declined := messageCall(inbox.Process, "a", "x"), messageCall(inbox.Process, "b", "x")
	batchLevel := func(c *Command) uint64 { return (&Command{Kind: ProcessBatch, Calls: [][]byte{c.Encode()}}).Level() }
	require.EqualValues(t, 5, batchLevel(message(unset)))
	unset.SequenceUnset, declined.ElseBranch = true, true
	for _, c := range []*Command{message(unset), message(declined)} {
		require.EqualValues(t, 6, c.Level())
		require.EqualValues(t, 6, batchLevel(c))
		require.Equal(t, InvalidCommand, worldAt(t, 5).run(c).Failure)
		require.Equal(t, inbox.Processed, worldAt(t, 6).status(c))
	}
}

func TestOnlyAnUnsetSequenceCanBeCorrected(t *testing.T) {
	for _, x := range []struct {
		applied uint64
		unset   bool
		want    inbox.Status
	}{{0, true, inbox.Processed}, {0, false, inbox.StaleMessage}, {1, true, inbox.StaleMessage}} {
		w := worldAt(t, 6)
		deliver := func(key string, sequence uint64, unset bool) inbox.Status {
			w.s = restored(t, snapshotOf(t, w.s))
			c := messageCall(inbox.Process, key, "x")
			c.Entity, c.Sequence, c.SequenceUnset = "e", sequence, unset
			return w.status(message(c, put("k", key)))
		}
		deliver("first", x.applied, false)
		require.Equal(t, inbox.StaleMessage, deliver("second", 0, x.unset))
		require.Equal(t, "first", w.value("k"))
		require.Equal(t, x.want, deliver("second", 2, false), "%+v", x)
	}
}

func TestElseBranchIsRecordedAsFailed(t *testing.T) {
	w, c := worldAt(t, 6), messageCall(inbox.Process, "m", "x")
	c.ElseBranch = true
	for _, want := range []inbox.Status{inbox.Processed, inbox.Duplicate} {
		a := w.run(message(c, increment("declined", 1)))
		require.Equal(t, want, a.Inbox.Status)
		require.False(t, a.Succeeded)
		require.Equal(t, "1", w.value("declined"))
		w.s, c.ElseBranch = restored(t, snapshotOf(t, w.s)), false
	}
}

func TestDuplicateReportsAVerdictFromLevel6(t *testing.T) {
	w := worldAt(t, 5)
	resolved, processed := messageCall(inbox.Process, "a", "x"), messageCall(inbox.Process, "b", "x")
	w.run(message(processed))
	w.run(message(inbox.Call{Kind: inbox.Stop, Key: resolved.Key}))
	w.run(message(inbox.Call{Kind: inbox.Resolve, Key: resolved.Key, Verdict: inbox.WasApplied}))
	require.False(t, w.run(message(resolved)).Inbox.Resolved)
	w.apply(&Entry{NewLevel: 6})
	w.s = restored(t, snapshotOf(t, w.s))
	require.True(t, w.run(message(resolved)).Inbox.Resolved)
	require.False(t, w.run(message(processed)).Inbox.Resolved)
}
