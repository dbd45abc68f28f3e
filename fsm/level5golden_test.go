package fsm

import (
	"strings"
	"testing"
)

func TestLevel5MatchesGoldenFile(t *testing.T) {
	w := &transcript{world: newWorld(t)}
	w.record(&Entry{NewLevel: 5})
	w.set(Change{InboxRetention, second}, Change{RemovalsPerEntry, 1}, Change{ClientAnswerBytes, 64 * kib})
	oversized := event("oversized", "", 0)
	oversized.Inbox.Result = []byte(strings.Repeat("x", 64*kib))
	w.run(batchOf(event("fits", "", 0), oversized, event("after", "", 0))) // too long to record, but part of the snapshot
	done := event("done", "f", 1, withTTL(put("brief", "v"), second))
	w.expect(NoFailure, nil, batchOf(event("fails", "e", 1, incrementWithMin("n", -1, 0)), event("skipped", "e", 2), done, done))
	w.expect(InvalidCommand, nil, batchOf())
	w.recordSnapshot()
	w.time += second
	w.expect(NoFailure, nil, countingBatch("", 100))
	golden(t, "transcript.v5", w.text)
}
