package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"time"

	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/label"
)

const replayProgressInterval = 5 * time.Second

// Replay runs the store's handler over its consumer's messages in the dead-letter target of source,
// and returns when it has seen those that were there at the start. Applications call it through the
// Replay method of client.Consumer or sqlinbox.Inbox. Nothing is republished, so no other subscriber
// sees the messages again, and workers may keep running.
//
// Replay checks the store before it runs the handler, and never readmits a message: first retry the
// rejected messages and resolve the uncertain ones. It acknowledges a dead letter when the message
// has been applied. It leaves all others intact, logs each one, and counts it under a [SkipReason];
// that is not an error. A message that fails again is not retried.
//
// Replay is safe to interrupt and to repeat. It returns an error if it did not reach the end, for
// example because the consumer is paused, or could not remove a dead letter. It also stops when 5
// messages in a row fail after they may have had an external side effect, unless [WithBreaker] is
// 0. The report is valid in either case.
func Replay(ctx context.Context, s Store, source DeadLetterSource, options ...RunOption) (ReplayReport, error) {
	config, err := newRunConfig(options)
	if err != nil {
		return ReplayReport{}, err
	}
	if source == nil || s.NewTask == nil || s.CanReplay == nil {
		return ReplayReport{}, invalidOption("run", "the source, Store.NewTask and Store.CanReplay must not be nil")
	}
	if err := s.check(ctx); err != nil {
		return ReplayReport{}, err
	}
	return newReplay(s, config).run(ctx, &replaySource{Source: source.DeadLetters()})
}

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

func newReplay(s Store, config runConfig) *replay {
	x := &replay{lastProgress: time.Now()}
	if config.maxOpen(false) > 0 {
		x.unknownLimit = breakerThreshold
	}
	config.breaker = new(time.Duration(0)) // A replay has no retries with which to probe.
	x.runner = newRunner(s, config)
	x.report.Skipped = map[SkipReason]int{}
	x.runner.process = x.process
	return x
}

func (x *replay) run(ctx context.Context, deadLetters *replaySource) (ReplayReport, error) {
	err := x.runner.run(ctx, deadLetters)
	switch ackErr := deadLetters.firstAckError.Load(); {
	case err != nil:
	case deadLetters.closeError != nil:
		err = sourceError("closing the source", deadLetters.closeError)
	case ctx.Err() != nil:
		err = &Error{Op: "replay", Code: CodeNotSent, Outcome: NotApplied, Cause: grace.ContextError(ctx),
			Message: "the remaining dead letters were not replayed"}
	case ackErr != nil:
		err = sourceError("removing the dead letter of an applied message", *ackErr)
	}
	return x.report, err
}

// process reports whether p may be acknowledged.
func (x *replay) process(p *pendingMessage) bool {
	reason, err := x.screen(p)
	var result Attempt
	if reason == "" {
		result, reason = x.attempt(p)
		err = result.Err
	}
	if reason != "" {
		x.runner.log.Unthrottled.Warn("dead letter left intact",
			p.Message.logArgs("reason", reason, "copy", label.Text(p.Copy.ID), "err", err)...)
	}
	x.count(reason, result.Applied)
	return reason == ""
}

// screen returns the reason why p must not be attempted, if there is one.
func (x *replay) screen(p *pendingMessage) (SkipReason, error) {
	r := x.runner
	switch owner := p.Copy.Consumer; {
	case owner == "" && !r.config.unlabeled:
		return SkipUnlabeled, errors.New("if it belongs to this consumer, replay with WithUnlabeled")
	case owner != "" && owner != r.store.Consumer:
		return SkipOtherConsumer, fmt.Errorf("it belongs to consumer %q", label.Text(owner))
	}
	if err := cmp.Or(p.Invalid, p.Message.Validate()); err != nil {
		return SkipInvalid, err
	}
	switch ok, err := r.store.CanReplay(r.active, p.Message, p.Copy.keyAge()); {
	case err != nil:
		r.fail(err)
		return SkipInterrupted, err
	case !ok:
		return SkipTooOld, errors.New("its record was discarded, or may have expired so that it could be applied twice")
	}
	return "", nil
}

// keyAge returns how long ago the message's key may have been used. If the key already had a record
// when the copy was made, the copy's own age sets no limit on that.
func (c *DeadLetterCopy) keyAge() time.Duration {
	if c.Time.IsZero() || (c.Consumer != "" && c.Reason == "") || isRecordState(c.Code) || isRecordState(c.codeInReason()) {
		return math.MaxInt64
	}
	return time.Since(c.Time)
}

func isRecordState(code Code) bool {
	return code == "CONFLICT" || code == "DEAD" || code == "UNCERTAIN"
}

// codeInReason reads the code from the text of an [*Error], which starts with "op: CODE". Workers of
// earlier releases write no code. If such a worker dead-letters a republished letter, it even keeps
// the code of the earlier failure, so a code never overrules the reason.
func (c *DeadLetterCopy) codeInReason() Code {
	_, rest, _ := strings.Cut(c.Reason, ": ")
	code, _, _ := strings.Cut(rest, " ")
	return Code(strings.TrimSuffix(code, ":"))
}

// attempt retries p only while something other than the message is in the way.
func (x *replay) attempt(p *pendingMessage) (Attempt, SkipReason) {
	r := x.runner
	s := r.supervise(p)
	s.tracked = true // so the handler runs only if the store admits the message
	result, ok := r.attempt(s, false)
	for ; ok; result, ok = r.retry(s, result) {
		x.watchForOutage(result, s.failed)
		if result.Action == ActionAck && result.Err == nil {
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
func (x *replay) watchForOutage(result Attempt, failed bool) {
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

func skipReason(result Attempt, failed bool) SkipReason {
	switch {
	case result.Action == ActionAck:
		return SkipStale
	case result.Action == ActionUncertain:
		return SkipUncertain
	case failed:
		return SkipFailed
	case errors.Is(result.Err, ErrStopped):
		return SkipStopped
	case result.Action != ActionDeadLetter:
		return ""
	case errors.Is(result.Err, ErrConflict):
		return SkipConflict
	case errors.Is(result.Err, ErrInvalid):
		return SkipInvalid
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
		x.runner.log.Unthrottled.Info("replaying dead letters", "progress", x.report.String())
	}
}
