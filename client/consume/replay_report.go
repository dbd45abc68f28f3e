package consume

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// ReplayReport is the result of [Replay]. It counts dead letters, and a message can have
// several.
type ReplayReport struct {
	// Applied and Duplicates count the dead letters that were acknowledged, because the message was
	// applied by this replay or earlier.
	Applied, Duplicates int
	// Skipped counts those that were left intact. Each one is also logged.
	Skipped map[SkipReason]int
}

// String summarizes the report in one line.
func (r ReplayReport) String() string {
	return fmt.Sprintf("applied %d, duplicates %d, skipped %v", r.Applied, r.Duplicates, r.skippedText())
}

func (r ReplayReport) skippedText() string {
	if len(r.Skipped) == 0 {
		return "0"
	}
	total, reasons := 0, []string{}
	for _, reason := range slices.Sorted(maps.Keys(r.Skipped)) {
		total += r.Skipped[reason]
		reasons = append(reasons, fmt.Sprint(reason, " ", r.Skipped[reason]))
	}
	return fmt.Sprintf("%d (%s)", total, strings.Join(reasons, ", "))
}

// SkipReason is why [Replay] left a dead letter intact.
type SkipReason string

// Reasons for skipping a dead letter.
const (
	SkipOtherConsumer SkipReason = "other_consumer" // another consumer dead-lettered it
	SkipUnlabeled     SkipReason = "unlabeled"      // it names no consumer; see WithUnlabeled
	SkipTooOld        SkipReason = "too_old"        // the inbox may no longer know that it was applied
	SkipInvalid       SkipReason = "invalid"        // it has no valid key
	SkipRejected      SkipReason = "rejected"       // an operator has not retried it
	SkipUncertain     SkipReason = "uncertain"      // an operator has not resolved it
	SkipStopped       SkipReason = "stopped"        // an operator has stopped it
	SkipConflict      SkipReason = "conflict"       // its key belongs to another message
	SkipStale         SkipReason = "stale"          // a later message of its entity was applied
	SkipFailed        SkipReason = "failed"         // it failed again
	SkipInterrupted   SkipReason = "interrupted"    // the replay ended, or the broker took it back
)
