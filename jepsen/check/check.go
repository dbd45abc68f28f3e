// Package check verifies the history of a run. Each checker reports violations of one group of
// guarantees.
package check

import (
	"fmt"
	"math"
	"strings"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Values of history.Violation.Kind.
const (
	// DuplicateEffect means that one request took effect twice.
	DuplicateEffect = "duplicate effect"
	// LostWrite means that an acknowledged write is missing from the final read.
	LostWrite = "lost acknowledged write"
	// FailedButExecuted means that a request took effect although it was reported as not applied.
	FailedButExecuted = "failed but executed"
	// NeverSent means that a read returned data that no client wrote.
	NeverSent = "never sent"
	// ReadBeforeSent means that a read observed a write before that write was sent.
	ReadBeforeSent = "read before sent"
	// WrongResponse means that a response does not match the request's effect, or differs between
	// two attempts of the request.
	WrongResponse = "wrong stored response"
	// RepeatedValue means that two increments returned the same counter value.
	RepeatedValue = "repeated counter value"
	// StaleRead means that a read missed a write that had been acknowledged or observed before the
	// read began.
	StaleRead = "stale read"
	// IndexDecreased means that a local read returned older state than the same node had returned
	// earlier.
	IndexDecreased = "node index decreased"
	// NonPrefixRead means that a read returned a list that is not a prefix of the final list.
	NonPrefixRead = "non-prefix read"
	// TornRead means that a scan returned a state that never existed.
	TornRead = "torn read"
	// Order means that write A is ordered before write B, although B was acknowledged before A was
	// sent.
	Order = "order"
	// EntityOrder means that a message overtook an earlier message of its entity.
	EntityOrder = "entity order"
	// EntryOrder means that the keys of put_next do not sort in commit order.
	EntryOrder = "entry order"
	// MissedEntry means that a reader that resumes by key never read an entry that survived.
	MissedEntry = "missed entry"
	// IndexOrder means that the log indexes of two writes contradict their real-time order.
	IndexOrder = "index order"
	// NotLinearizable means that no order of a register's operations explains all responses.
	NotLinearizable = "not linearizable"
	// SumChanged means that the total of all account balances changed.
	SumChanged = "sum changed"
	// WrongBalance means that the transfers do not explain an account's balance.
	WrongBalance = "wrong balance"
	// ConditionIgnored means that a transaction ran although one of its compared keys had changed.
	ConditionIgnored = "condition ignored"
	// ConditionDenied means that a transaction's comparison failed although none of the compared
	// keys had changed.
	ConditionDenied = "condition denied"
	// ContradictoryOutcomes means that a request was reported both as applied and as not applied.
	ContradictoryOutcomes = "contradictory outcomes"
	// DoubleCharge means that a payment was charged twice.
	DoubleCharge = "double charge"
	// LostPayment means that a payment was never charged although its message was acknowledged.
	LostPayment = "lost payment"
	// ChargeWithoutRecord means that a payment was charged but is not recorded as completed.
	ChargeWithoutRecord = "charge without record"
	// ReRun means that an uncertain payment was started again before an operator resolved it.
	ReRun = "re-run of an uncertain payment"
	// FenceReused means that two grants have the same fencing token.
	FenceReused = "fence reused"
	// FenceDecreased means that a fencing token is lower than an earlier one.
	FenceDecreased = "fencing token decreased"
	// ReadyTooEarly means that a node reported ready before it had caught up.
	ReadyTooEarly = "ready too early"
	// StaleWorkerAccepted means that a consumer completed or abandoned a payment after another
	// consumer had taken it over.
	StaleWorkerAccepted = "stale worker accepted"
	// TreatedAsNew means that a finished message was processed again within its retention.
	TreatedAsNew = "finished message treated as new"
	// ResultLost means that a result was reported as expired within its retention.
	ResultLost = "result expired early"
	// Resurrected means that a record or result was returned after it had been replaced or had
	// expired.
	Resurrected = "expired record returned"
	// Growth means that memory or disk use keeps rising under a constant load.
	Growth = "growing resource use"
	// DivergedState means that two nodes have different state digests at the same log index.
	DivergedState = "diverged state"
	// RestoreLoop means that a node keeps restoring snapshots.
	RestoreLoop = "restore loop"
	// NoRecovery means that the cluster did not resume serving requests after its faults were
	// healed.
	NoRecovery = "no recovery"
	// WriteGap means that the time without an acknowledged write exceeded the allowed limit.
	WriteGap = "write gap"
	// CallerFailed means that a write failed or had an unknown outcome in a window in which every
	// write must succeed.
	CallerFailed = "unexpected client error"
	// Deposed means that a leader was replaced while its process was still running.
	Deposed = "live leader deposed"
	// SlowFailover means that after a leader's process exited, the followers waited for a timeout
	// instead of electing a new leader promptly.
	SlowFailover = "slow failover"
	// WrongPoint means that a restore did not end at the requested point.
	WrongPoint = "wrong restore point"
	// ForeignWrite means that a restored cluster has a write that the original did not commit.
	ForeignWrite = "write not in the original"
	// Unrestorable means that a backup cannot restore a point that it lists or must retain.
	Unrestorable = "point not restorable"
	// ProcessFailure means that a node's log or exit status shows a failure, such as a panic.
	ProcessFailure = "process"
)

const (
	// maxViolations limits how many violations a verdict stores. The verdict's text still counts
	// all of them.
	maxViolations = 50
	// maxReasons limits how many reasons are listed in the text of an undecided verdict.
	maxReasons = 5
)

// forever is the end time of an operation that may still take effect.
const forever = math.MaxInt64

// runTime is a time on the run's clock, in nanoseconds. It prints as seconds.
type runTime int64

func (m runTime) String() string { return fmt.Sprintf("%.3f s", float64(m)/1e9) }

// findings collects the violations that one checker finds, and any reasons why the checker's result
// is undecided.
type findings struct {
	checker          string
	violations       []history.Violation
	total            int
	undecidedReasons []string
}

// add records a violation.
func (f *findings) add(kind, key string, ids []uint64, format string, args ...any) {
	f.total++
	if len(f.violations) < maxViolations {
		f.violations = append(f.violations, history.Violation{Kind: kind, Key: key, Text: fmt.Sprintf(format, args...), Operations: ids})
	}
}

// undecided records a reason why the history is not sufficient for a pass.
func (f *findings) undecided(format string, args ...any) {
	f.undecidedReasons = append(f.undecidedReasons, fmt.Sprintf(format, args...))
}

// verdict returns the checker's verdict. The format and args describe what was checked.
func (f *findings) verdict(format string, args ...any) history.CheckerReport {
	v := history.CheckerReport{Checker: f.checker, Result: history.Pass, Text: fmt.Sprintf(format, args...), Violations: f.violations}
	if len(f.undecidedReasons) > 0 {
		v.Result = history.Undecided
		v.Text += "; inconclusive: " + strings.Join(f.undecidedReasons[:min(len(f.undecidedReasons), maxReasons)], "; ")
		if more := len(f.undecidedReasons) - maxReasons; more > 0 {
			v.Text += fmt.Sprintf("; and %d more", more)
		}
	}
	if f.total > 0 {
		v.Result = history.Fail
		v.Text += fmt.Sprintf("; %d violations", f.total)
	}
	return v
}

// split splits a comma-separated list. It returns nil for an empty string.
func split(value string) []string {
	if value == "" {
		return nil
	}
	return strings.Split(value, ",")
}

// linearizable reports whether op is a linearizable read that got a response.
func linearizable(op *history.Operation) bool {
	return !op.Kind.Writes() && op.Outcome == history.Applied && (op.Consistency == "" || op.Consistency == "linearizable")
}
