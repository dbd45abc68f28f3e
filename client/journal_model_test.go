package client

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
}

func newDurableHistory(t *rapid.T, path string, ordered bool) *durableHistory {
	h := &durableHistory{history: newHistory(t, ordered), path: path, labels: map[string]*kvoncev1.Response{}}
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

func incrementOf(label string) *kvoncev1.Command {
	return &kvoncev1.Command{Kind: &kvoncev1.Command_Increment{Increment: &kvoncev1.Increment{Key: []byte(label), Delta: 1}}}
}

// submitLabeled is a non-blocking version of Client.labeled.
func (h *durableHistory) submitLabeled(label string) {
	if h.engine.recorder.labeled[label] != nil || h.inUse(label) {
		return
	}
	require.NoError(h.t, h.journal.Write(h.engine.recorder.take))
	known, err := h.journal.Find(label)
	require.NoError(h.t, err)
	if known.Answer != nil {
		h.checkResponse(label, known.Answer)
		return
	}
	require.Nil(h.t, h.labels[label], "the response for %s was lost", label)
	h.labels[label] = nil
	c := newCommand(kindWrite, command{op: "increment", pb: incrementOf(label)})
	c.label = label
	if h.engine.add(c) == nil {
		h.waiting[label] = c
	}
}

// inUse reports whether a caller is waiting for a call with the label.
func (h *durableHistory) inUse(label string) bool {
	c := h.waiting[label]
	return c != nil && !c.finished && !c.abandoned
}

// checkResponse verifies a journaled response against what the registry applied, and against the
// first response for the label (G1, G3, G4).
func (h *durableHistory) checkResponse(label string, response *kvoncev1.Response) {
	ran := h.registry.effects[incrementOf(label).String()]
	switch response.GetOutcome() {
	case kvoncev1.Outcome_APPLIED:
		require.Equal(h.t, 1, ran, "%s", response)
		if response.GetCommand() != nil {
			require.EqualValues(h.t, 1, response.GetCommand().GetOps()[0].GetNumber())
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
		require.LessOrEqual(h.t, h.registry.effects[incrementOf(label).String()], 1, "%s took effect twice", label)
	}
}

// settle makes the network healthy and resubmits every label until it has a response.
func (h *durableHistory) settle() {
	for len(h.responses) > 0 {
		h.receive()
	}
	for round := 0; !h.complete(); round++ {
		require.Less(h.t, round, 1000, "stuck")
		h.healthyRound(func() { h.send(0) })
		h.check()
	}
}

func (h *durableHistory) complete() bool {
	all := true
	for label := range h.labels {
		h.submitLabeled(label)
		all = all && h.labels[label] != nil
	}
	return all
}

// The client crashes at random points, before and after journal writes, while its requests arrive
// with arbitrary delays. Every label must take effect once and always return the same response.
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
	actions["ask"] = func(t *rapid.T) { h.submitLabeled(label.Draw(t, "label")) }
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
