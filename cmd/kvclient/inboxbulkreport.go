package main

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client"
)

const progressInterval = 2 * time.Second

// bulkReport prints the items and the summary of a bulk operation. It prints each item at once,
// also as JSON, so that its memory does not grow with their number.
type bulkReport struct {
	a      *app
	verb   string
	dryRun bool
	// listed is the length of the key list, or 0 if a filter selects the items.
	listed        int
	seen, printed int
	nextProgress  time.Time
}

func newBulkReport(a *app, verb string, dryRun bool, listed int) *bulkReport {
	return &bulkReport{a: a, verb: verb, dryRun: dryRun, listed: listed, nextProgress: time.Now().Add(progressInterval)}
}

// item records progress, and prints the item unless its verdict was simply applied.
func (r *bulkReport) item(item client.BulkItem) {
	r.a.watchdog.Renew()
	if r.seen++; time.Now().After(r.nextProgress) {
		r.nextProgress = time.Now().Add(progressInterval)
		if r.listed > 0 {
			r.a.hint("%d of %d keys so far", r.seen, r.listed)
		} else {
			r.a.hint("%d dead letters so far", r.seen)
		}
	}
	switch {
	case item.Skipped == client.BulkAlreadyDone && r.a.output != "json":
		// In a repeated command, these would bury the items that need attention.
	case item.Skipped != "":
		r.print(&item, "skipped")
	case client.OutcomeOf(item.Err) == client.Unknown:
		r.print(&item, "unknown")
	case item.Err != nil:
		r.print(&item, "failed")
	case r.dryRun:
		r.print(&item, "selected")
	}
}

func (r *bulkReport) print(item *client.BulkItem, status string) {
	var problem string
	if item.Err != nil {
		problem = item.Err.Error()
	}
	if r.a.output != "json" {
		r.a.printf("%s\t%s\t%s\t%s\n", quoted(item.Key), status, optionalText(string(item.Skipped)), optionalText(problem))
		return
	}
	f := fields{"status": status, "reason": item.Skipped, "error": problem,
		"fingerprint": hex.EncodeToString(item.Fingerprint), "version": item.Version}
	f.bytes("key", []byte(item.Key))
	separator := ","
	if r.printed++; r.printed == 1 {
		separator = `{"items":[`
	}
	b, _ := json.Marshal(f) // marshaling strings cannot fail
	r.a.printf("%s%s", separator, b)
}

// finish prints the summary, and returns the command's error given that of the operation.
func (r *bulkReport) finish(s *client.BulkSummary, err error) error {
	if r.a.output == "json" {
		r.finishJSON(s, err == nil)
	} else if err == nil || r.seen > 0 {
		r.a.printf("%s\n", r.summary(s))
	}
	if r.verb == "retried" && s.Applied > 0 && !r.dryRun {
		r.a.hint("the keys are readmitted; now replay the messages from the broker's dead-letter queue")
	}
	if s.Skipped[client.BulkNotRejected] > 0 {
		r.a.hint("not_rejected means that the dead letter is a key conflict, or that an operator rejected the message; " +
			"to retry such a rejected message if it cannot have had a side effect, add --reason resolved")
	}
	if err != nil {
		if r.seen > 0 && !r.dryRun {
			r.a.hint("the command did not finish; repeat it to do the rest")
		}
		return err
	}
	return r.skipError(s)
}

func (r *bulkReport) finishJSON(s *client.BulkSummary, complete bool) {
	if r.printed == 0 {
		r.a.print(`{"items":[`)
	}
	b, _ := json.Marshal(fields{"applied": s.Applied, "skipped": s.Skipped,
		"failed": s.Failed, "dry_run": r.dryRun, "complete": complete}) // marshaling numbers cannot fail
	r.a.printf("],%s\n", b[len("{"):])
}

// summary returns a line such as "298 retried, 2 skipped (not_rejected: 2)".
func (r *bulkReport) summary(s *client.BulkSummary) string {
	line := fmt.Sprintf("%d %s", s.Applied, r.verb)
	if r.dryRun {
		line = fmt.Sprintf("%d would be %s", s.Applied, r.verb)
	}
	var reasons []string
	var skipped uint64
	for _, reason := range slices.Sorted(maps.Keys(s.Skipped)) {
		skipped += s.Skipped[reason]
		reasons = append(reasons, fmt.Sprintf("%s: %d", reason, s.Skipped[reason]))
	}
	if line += fmt.Sprintf(", %d skipped", skipped); skipped > 0 {
		line += " (" + strings.Join(reasons, ", ") + ")"
	}
	if s.Failed > 0 {
		line += fmt.Sprintf(", %d failed", s.Failed)
	}
	return line
}

// skipError returns an error if skipped items need the operator's attention. A filter is expected
// to match items that the verdict does not apply to, whereas every listed key was meant.
func (r *bulkReport) skipError(s *client.BulkSummary) error {
	n := s.Skipped[client.BulkChanged] + s.Skipped[client.BulkRefused]
	if r.listed > 0 {
		n = uint64(r.listed) - s.Applied - s.Skipped[client.BulkAlreadyDone]
	}
	switch {
	case n == 0:
		return nil
	case r.listed > 0 && n == s.Skipped[client.BulkNotFound]:
		return failure("", client.CodeNotFound, client.NotApplied, "%d of the listed keys were not found", n)
	}
	return failure("", client.CodeRefused, client.NotApplied, "%d of the selected messages were skipped; check them", n)
}
