package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client/internal/store"
)

const replayProgressInterval = 5 * time.Second

// ReplayReport is the result of [Consumer.Replay]. It counts dead letters, and a message can have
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

// SkipReason is why [Consumer.Replay] left a dead letter intact.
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

// replay runs the consumer loop over dead letters. It differs from Run in that it leaves a message
// where it is, instead of retrying a failure or dead-lettering the message again.
type replay struct {
	runner *runner
	// unknownLimit is how many attempts in a row may have an unknown outcome, or 0 for any number.
	unknownLimit int

	mu           sync.Mutex
	unknown      int
	report       ReplayReport
	lastProgress time.Time
}

func newReplay(s store.Store[Message], config runConfig) *replay {
	x := &replay{lastProgress: time.Now()}
	if config.maxOpen(false) > 0 {
		x.unknownLimit = breakerThreshold
	}
	config.breaker = new(time.Duration(0)) // A replay has no retries with which to probe.
	x.runner = newRunner(s, config)
	x.report.Skipped = map[SkipReason]int{}
	x.runner.process, x.runner.finite = x.process, true
	return x
}

func (x *replay) run(ctx context.Context, deadLetters Source) (ReplayReport, error) {
	err := x.runner.run(ctx, deadLetters)
	switch ackErr := x.runner.firstAckError.Load(); {
	case err != nil:
	case ctx.Err() != nil:
		err = &Error{Op: "replay", Code: CodeNotSent, Outcome: NotApplied, Cause: contextError(ctx),
			Message: "the remaining dead letters were not replayed"}
	case ackErr != nil:
		err = sourceError("removing the dead letter of an applied message", *ackErr)
	}
	return x.report, err
}

// process reports whether p may be acknowledged.
func (x *replay) process(p *pendingMessage) bool {
	reason, err := x.screen(p)
	var result store.Result
	if reason == "" {
		result, reason = x.attempt(p)
		err = result.Err
	}
	if reason != "" {
		x.runner.log.logger.Warn("dead letter left intact",
			p.Message.logArgs("reason", reason, "copy", sanitizeText(p.Copy.ID), "err", err)...)
	}
	x.count(reason, result.Applied)
	return reason == ""
}

// screen returns the reason why p must not be attempted, if there is one.
func (x *replay) screen(p *pendingMessage) (SkipReason, error) {
	r := x.runner
	switch label := p.Copy.Consumer; {
	case label == "" && !r.config.unlabeled:
		return SkipUnlabeled, errors.New("if it belongs to this consumer, replay with WithUnlabeled")
	case label != "" && label != r.store.Consumer:
		return SkipOtherConsumer, fmt.Errorf("it belongs to consumer %q", sanitizeText(label))
	}
	if err := cmp.Or(p.Invalid, p.Message.validate()); err != nil {
		return SkipInvalid, err
	}
	switch ok, err := r.store.CanReplay(r.active, p.Message, p.Copy.keyAge()); {
	case err != nil:
		r.fail(err)
		return SkipInterrupted, err
	case !ok:
		return SkipTooOld, errors.New("its record may have expired, so it could be applied twice")
	}
	return "", nil
}

// decidedByRecord matches the text of an [*Error] that reports the state of a message's record.
var decidedByRecord = regexp.MustCompile(`^[a-z ]+: (CONFLICT|DEAD|UNCERTAIN)\b`)

// keyAge returns how long ago the message's key may have been used. If the key already had a record
// when the copy was made, the copy's own age sets no limit on that.
func (c *DeadLetterCopy) keyAge() time.Duration {
	if c.Time.IsZero() || c.Consumer != "" && c.Reason == "" || decidedByRecord.MatchString(c.Reason) {
		return math.MaxInt64
	}
	return time.Since(c.Time)
}

// attempt retries p only while something other than the message is in the way.
func (x *replay) attempt(p *pendingMessage) (store.Result, SkipReason) {
	r := x.runner
	s := r.supervise(p)
	s.tracked = true // so the handler runs only if the store admits the message
	result, ok := r.attempt(s, false)
	for ; ok; result, ok = r.retry(s, result) {
		x.watchForOutage(result, s.failed)
		if result.Action == store.Ack && result.Err == nil {
			return result, ""
		}
		if reason := skipReason(result, s.failed); reason != "" {
			return result, reason
		}
		if errors.Is(result.Err, ErrPaused) {
			r.fail(result.Err)
		}
	}
	return result, SkipInterrupted
}

// watchForOutage ends the replay if its attempts keep failing after they may have had an external
// side effect. Otherwise an outage could make every dead letter uncertain.
func (x *replay) watchForOutage(result store.Result, failed bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	switch {
	case result.Applied:
		x.unknown = 0
	case failed && OutcomeOf(result.Err) == Unknown:
		if x.unknown++; x.unknown == x.unknownLimit {
			x.runner.fail(&Error{Op: "replay", Code: CodeHandlerFailed, Outcome: Unknown, Cause: result.Err,
				Message: fmt.Sprintf("%d messages in a row failed and may have been sent; "+
					"check the downstream system, or continue with WithBreaker(0)", x.unknown)})
		}
	}
}

func skipReason(result store.Result, failed bool) SkipReason {
	switch {
	case result.Action == store.Ack:
		return SkipStale
	case result.Action == store.Uncertain:
		return SkipUncertain
	case failed:
		return SkipFailed
	case errors.Is(result.Err, ErrStopped):
		return SkipStopped
	case result.Action != store.DeadLetter:
		return ""
	case errors.Is(result.Err, ErrConflict):
		return SkipConflict
	}
	return SkipRejected
}

func (x *replay) count(skipped SkipReason, applied bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	switch {
	case skipped != "":
		x.report.Skipped[skipped]++
	case applied:
		x.report.Applied++
	default:
		x.report.Duplicates++
	}
	if time.Since(x.lastProgress) >= replayProgressInterval {
		x.lastProgress = time.Now()
		x.runner.log.logger.Info("replaying dead letters", "progress", x.report.String())
	}
}
