package engine

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// durableHistory is a history whose client has a journal and can crash at any point. Requests that
// it has sent stay in transit after a crash.
type durableHistory struct {
	*history
	path    string
	journal *journal.Journal
	// labels maps each used label to the first response that was read for it from the journal, or
	// to nil if none has been read.
	labels map[string]*kvoncev1.Response
	// waiting holds the current process's calls, by label.
	waiting map[string]*call
	// unused holds the labels that Recall found unused, and that no call has used since.
	unused map[string]bool
}

// deltas distinguishes the commands that compete for a label.
var deltas = []int64{1, 2}

func newDurableHistory(t *rapid.T, path string, ordered bool) *durableHistory {
	h := &durableHistory{history: newHistory(t, ordered), path: path, labels: map[string]*kvoncev1.Response{},
		unused: map[string]bool{}}
	h.restart()
	return h
}

// restart simulates a new process that resumes from the journal.
func (h *durableHistory) restart() {
	var err error
	h.journal, err = journal.Open(h.path)
	require.NoError(h.t, err)
	s, err := h.journal.Load()
	require.NoError(h.t, err)
	h.engine, h.stream, h.waiting = newEngine(h.engine.config), nil, map[string]*call{}
	require.NoError(h.t, h.engine.restore(s))
}

func (h *durableHistory) crash() {
	require.NoError(h.t, h.journal.Close())
	h.restart()
}

// close simulates a Close that times out, followed by a restart. notifyCluster selects whether the
// close request reaches the cluster.
func (h *durableHistory) close(notifyCluster bool) {
	h.engine.close()
	if closeCall, _ := h.engine.deregister(); closeCall != nil && notifyCluster {
		h.healthyRound(func() { h.send(0) })
	}
	h.engine.endCalls()
	require.NoError(h.t, h.journal.Write(h.engine.recorder.take))
	h.crash()
}

// send sends a frame as a session does. The process crashes before the journal write if crashPoint
// is 1, and after it if crashPoint is 2.
func (h *durableHistory) send(crashPoint int) {
	if h.stream == nil {
		return
	}
	frame := h.engine.collect(h.stream, h.now)
	if crashPoint == 1 {
		h.crash()
		return
	}
	require.NoError(h.t, h.journal.Write(h.engine.recorder.take))
	if crashPoint == 2 {
		h.crash()
		return
	}
	h.checkFrame(frame)
	h.transmit(frame)
	if h.stream.retired && len(h.stream.pending) == 0 {
		h.drop()
	}
}

// checkFrame requires that every write in the frame is in the journal, and that the frame
// acknowledges only sequence numbers that the journal records as resolved.
func (h *durableHistory) checkFrame(frame []*kvoncev1.Request) {
	s, err := h.journal.Load()
	require.NoError(h.t, err)
	unresolved := map[uint64]string{}
	for _, r := range s.Requests {
		unresolved[r.Write.GetSequence()] = string(r.Write.GetSalt())
	}
	for _, r := range frame {
		if w := r.GetWrite(); w != nil {
			require.Equal(h.t, string(w.GetSalt()), unresolved[w.GetSequence()])
		}
		progress := cmp.Or(r.GetWrite().GetProgress(), r.GetCancel().GetProgress(), r.GetTouch().GetProgress())
		for seq := range unresolved {
			require.LessOrEqual(h.t, progress.GetFirstOutstanding(), seq)
			for _, acked := range progress.GetReceived() {
				require.False(h.t, acked.GetLow() <= seq && seq <= acked.GetHigh(), "%d is acknowledged but unresolved", seq)
			}
		}
	}
}

// effects returns how often any command with the label took effect.
func (h *durableHistory) effects(label string) (n int) {
	for _, delta := range deltas {
		n += h.registry.Effects[incrementOf(label, delta).String()]
	}
	return n
}

// find looks up a label and checks its entry. It returns false if the client would have to wait.
func (h *durableHistory) find(label string) (journal.Entry, bool) {
	if h.engine.recorder.labeled[label] != nil || h.inUse(label) {
		return journal.Entry{}, false
	}
	known, err := h.journal.FindLatest(label, h.engine.recorder.take)
	require.NoError(h.t, err)
	if known.Response != nil {
		h.checkResponse(label, known)
	} else {
		require.Nil(h.t, h.labels[label], "the response for %s was lost", label)
		require.Zero(h.t, h.effects(label), "%s looks unused, but has run", label)
	}
	return known, true
}

// submitLabeled is a non-blocking version of Client.labeled.
func (h *durableHistory) submitLabeled(label string, delta int64) {
	known, ok := h.find(label)
	if !ok || known.Response != nil {
		return
	}
	h.labels[label] = nil
	delete(h.unused, label)
	c := newCommand(kindWrite, Command{Op: "increment", Proto: incrementOf(label, delta)})
	c.label = label
	if h.engine.add(c) == nil {
		h.waiting[label] = c
	}
}

// recall is a non-blocking version of Client.Recall. It returns false if Recall would wait.
func (h *durableHistory) recall(label string) bool {
	if h.engine.recorder.probed != nil {
		return false
	}
	known, ok := h.find(label)
	if ok && known.Response == nil {
		h.unused[label] = true
	}
	return ok
}

// inUse reports whether a caller is waiting for a call with the label.
func (h *durableHistory) inUse(label string) bool {
	c := h.waiting[label]
	return c != nil && !c.finished && !c.abandoned
}

// checkResponse verifies a journaled response against what the registry applied, and against the
// first response for the label (G1, G3, G4).
func (h *durableHistory) checkResponse(label string, known journal.Entry) {
	response := known.Response
	switch response.GetOutcome() {
	case kvoncev1.Outcome_APPLIED:
		require.Equal(h.t, 1, h.registry.Effects[known.Command.String()], "%s", response)
		if response.GetCommand() != nil {
			require.Equal(h.t, known.Command.GetIncrement().GetDelta(), response.GetCommand().GetOps()[0].GetNumber())
		}
	case kvoncev1.Outcome_NOT_APPLIED:
		require.Fail(h.t, "an increment can't fail", "%s", response)
	case kvoncev1.Outcome_UNKNOWN:
		require.True(h.t, h.wiped, "the outcome may be unknown only if the cluster lost the client's record: %s", response)
	}
	if first := h.labels[label]; first != nil {
		require.True(h.t, proto.Equal(first, response), "%s became %s", first, response)
	}
	h.labels[label] = response
}

func (h *durableHistory) check() {
	require.Nil(h.t, h.engine.stopped, "the journal must not be reported as outdated")
	for label := range h.labels {
		require.LessOrEqual(h.t, h.effects(label), 1, "%s took effect twice", label)
	}
	for label := range h.unused {
		require.Zero(h.t, h.effects(label), "%s ran after Recall found it unused", label)
	}
}

// settle makes the network healthy, recalls every label, and then resubmits every label until it
// has a response.
func (h *durableHistory) settle() {
	for len(h.responses) > 0 {
		h.receive()
	}
	h.runUntil(h.recallAll)
	h.runUntil(h.complete)
}

func (h *durableHistory) runUntil(done func() bool) {
	for round := 0; !done(); round++ {
		require.Less(h.t, round, 1000, "stuck")
		h.healthyRound(func() { h.send(0) })
		h.check()
	}
}

func (h *durableHistory) recallAll() bool {
	all := h.recall("never used")
	for label := range h.labels {
		all = h.recall(label) && all
	}
	return all
}

func (h *durableHistory) complete() bool {
	all := true
	for label := range h.labels {
		h.submitLabeled(label, deltas[0])
		all = all && h.labels[label] != nil
	}
	return all
}

// The client crashes at random points, before and after journal writes, while its requests arrive
// with arbitrary delays. Every label must take effect once and always return the same response,
// although different commands compete for it. A label that Recall finds unused must have no effect.
func TestJournalGuaranteesHoldUnderRandomCrashes(t *testing.T) {
	slow.Property(t)
	for _, ordered := range []bool{false, true} {
		t.Run(fmt.Sprintf("ordered=%v", ordered), func(t *testing.T) {
			t.Parallel()
			dir, n := t.TempDir(), 0
			rapid.Check(t, func(t *rapid.T) {
				n++
				path := filepath.Join(dir, fmt.Sprint(n))
				h := newDurableHistory(t, path, ordered)
				defer func() {
					require.NoError(t, h.journal.Close())
					require.NoError(t, os.Remove(path))
				}()
				t.Repeat(h.actions())
				h.settle()
				h.crash()
				require.True(t, h.complete(), "the next process has all responses")
			})
		})
	}
}

func (h *durableHistory) actions() map[string]func(*rapid.T) {
	label := rapid.SampledFrom([]string{"a", "b", "c", "d", "e", "f"})
	actions := h.environmentActions()
	delta := rapid.SampledFrom(deltas)
	actions["ask"] = func(t *rapid.T) { h.submitLabeled(label.Draw(t, "label"), delta.Draw(t, "delta")) }
	actions["recall"] = func(t *rapid.T) { h.recall(label.Draw(t, "label")) }
	actions["ask again"] = actions["ask"]
	actions["send"] = func(*rapid.T) { h.send(0) }
	actions["send again"] = actions["send"]
	actions["give up"] = func(t *rapid.T) {
		if l := label.Draw(t, "label"); h.inUse(l) {
			h.engine.abandon(h.waiting[l], context.DeadlineExceeded)
		}
	}
	actions["close"] = func(t *rapid.T) {
		if rapid.IntRange(0, 3).Draw(t, "really") == 0 {
			h.close(rapid.Bool().Draw(t, "told"))
		}
	}
	actions["be killed"] = func(t *rapid.T) { h.send(rapid.IntRange(1, 2).Draw(t, "when")) }
	actions[""] = func(*rapid.T) { h.check() }
	return actions
}
