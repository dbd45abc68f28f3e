package check

import (
	"fmt"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Answers checks that the response to a request never changes. All attempts that got a response
// must have the same value, number, index, term and revision. The attempts may be in one operation,
// or in several operations with the same client and sequence number. No request may be reported
// both as applied and as permanently not applied.
//
// Reads have no request identity and are ignored. A refused attempt does not determine the
// request's outcome, so it must not be recorded as not_applied. If an applied attempt has an error
// code, its stored response is gone, so there is nothing to compare.
func Answers(ops []history.Operation) history.CheckerReport {
	f := &findings{checker: "answers"}
	first := map[request]*requestState{}
	attempts, replays := 0, 0
	for i := range ops {
		op := &ops[i]
		if !op.Kind.Writes() || (op.Sequence == 0 && len(op.Attempts) == 0) {
			continue
		}
		a := first[request{op.Client, op.Sequence}]
		if a == nil || op.Sequence == 0 {
			a = &requestState{findings: f}
			first[request{op.Client, op.Sequence}] = a
		}
		for _, c := range observations(op) {
			a.observe(op, c)
		}
		attempts, replays = attempts+len(op.Attempts), replays+boolToInt(replayed(op))
	}
	return f.verdict("%d requests, %d attempts recorded, %d responses replayed", len(first), attempts, replays)
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// requestState holds the first outcome and the first response seen for one request.
type requestState struct {
	*findings
	outcome    history.Outcome // Applied, Failed, or empty
	outcomeBy  uint64
	response   *history.Attempt
	responseBy uint64
}

// observations returns the attempts of op, followed by op's own final response as one more attempt.
func observations(op *history.Operation) []history.Attempt {
	own := history.Attempt{Node: op.Node, Outcome: op.Outcome, Code: op.Code, Answer: op.Answer, Number: op.Number,
		Index: op.Index, Term: op.Term, Revision: op.Revision}
	return append(op.Attempts[:len(op.Attempts):len(op.Attempts)], own)
}

// observe compares attempt c with the outcome and response seen so far for the same request.
func (a *requestState) observe(op *history.Operation, c history.Attempt) {
	if c.Outcome != history.Applied && c.Outcome != history.Failed {
		return
	}
	switch {
	case a.outcome == "":
		a.outcome, a.outcomeBy = c.Outcome, op.ID
	case a.outcome != c.Outcome:
		a.add(ContradictoryOutcomes, op.Key, ids(a.outcomeBy, op.ID), "client %d sequence %d was reported as %s, and later as %s (%s)", op.Client, op.Sequence, a.outcome, c.Outcome, c.Code)
	}
	if c.Outcome != history.Applied || c.Code != "" {
		return
	}
	if a.response == nil {
		a.response, a.responseBy = &c, op.ID
		return
	}
	if diff := difference(a.response, &c); diff != "" {
		a.add(WrongResponse, op.Key, ids(a.responseBy, op.ID), "client %d sequence %d got two different responses: %s", op.Client, op.Sequence, diff)
	}
}

// ids returns a list of the operation IDs a and b. If the IDs are equal, the list has only one
// element.
func ids(a, b uint64) []uint64 {
	if a == b {
		return []uint64{a}
	}
	return []uint64{a, b}
}

// difference describes the first field in which two responses differ. It returns "" if they match.
func difference(a, b *history.Attempt) string {
	switch {
	case a.Answer != b.Answer:
		return fmt.Sprintf("value %q and %q", a.Answer, b.Answer)
	case a.Number != b.Number:
		return fmt.Sprintf("number %d and %d", a.Number, b.Number)
	case a.Index != b.Index:
		return fmt.Sprintf("index %d and %d", a.Index, b.Index)
	case a.Term != b.Term:
		return fmt.Sprintf("term %d and %d", a.Term, b.Term)
	case a.Revision != b.Revision:
		return fmt.Sprintf("revision %d and %d", a.Revision, b.Revision)
	}
	return ""
}
