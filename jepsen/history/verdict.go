package history

import (
	"fmt"
	"slices"
)

// Result is the conclusion of a checker.
type Result string

// The results. Undecided does not count as a pass. It means that the run had too little activity to
// check, or that a check timed out.
const (
	Pass      Result = "pass"
	Fail      Result = "fail"
	Undecided Result = "unknown"
	// Skipped means that this machine cannot run the scenario.
	Skipped Result = "skipped"
)

// CheckerReport is one checker's report on one run.
type CheckerReport struct {
	Checker string `json:"checker"`
	Result  Result `json:"result"`
	// Text describes what was checked, with counts.
	Text       string      `json:"text"`
	Violations []Violation `json:"violations,omitempty"`
}

// Violation is one breach of a guarantee.
type Violation struct {
	// Kind is a name such as "duplicate effect".
	Kind string `json:"kind"`
	Key  string `json:"key,omitempty"`
	Text string `json:"text"`
	// Operations holds the IDs of the operations that demonstrate the violation.
	Operations []uint64 `json:"operations,omitempty"`
}

func (v Violation) String() string { return fmt.Sprintf("%s %s: %s", v.Kind, v.Key, v.Text) }

// Worst returns the worst result among the verdicts.
func Worst(verdicts []CheckerReport) Result {
	var all []Result
	for _, v := range verdicts {
		all = append(all, v.Result)
	}
	return WorstOf(all...)
}

// WorstOf returns the worst of the results. From worst to best, the order is Fail, Undecided, Pass,
// Skipped. An unrecognized result counts as Undecided. An empty list also yields Undecided.
func WorstOf(results ...Result) Result {
	order := []Result{Skipped, Pass, Undecided, Fail}
	worst := -1
	for _, r := range results {
		rank := slices.Index(order, r)
		if rank < 0 {
			rank = slices.Index(order, Undecided)
		}
		worst = max(worst, rank)
	}
	if worst < 0 {
		return Undecided
	}
	return order[worst]
}
