// Package report reads and writes a run's results directory: verdicts, history and HTML report.
package report

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/kvonce/kvonce/jepsen/check"
	"github.com/kvonce/kvonce/jepsen/history"
)

// The files in a run's results directory.
const (
	pageFile    = "index.html"
	verdictFile = "verdict.json"
	historyFile = "history.jsonl"
	eventsFile  = "events.jsonl"
)

// Run holds the parameters, history and verdicts of one run.
type Run struct {
	Name     string `json:"name"`
	Scenario string `json:"scenario"`
	// About is a one-sentence description of what the scenario tests.
	About string `json:"about,omitempty"`
	// Picture is the name of an HTML file in the results directory. The file visualizes the history
	// of a register that failed the check.
	Picture string `json:"picture,omitempty"`
	// Seed reproduces the fault schedule. It is encoded as a string because JSON numbers are exact
	// only up to 2^53.
	Seed    uint64    `json:"seed,string"`
	Backend string    `json:"backend"`
	Nodes   []string  `json:"nodes"`
	Started time.Time `json:"started"`
	// Seconds is how long the run took.
	Seconds float64 `json:"seconds"`
	// Payments is the minimum number of payments requested for the payments scenario.
	Payments int `json:"payments,omitempty"`
	// Planted is the fault that was planted in kvnode, if any.
	Planted string `json:"planted,omitempty"`
	// Command is the command line that repeats the run.
	Command  string                  `json:"command"`
	Commit   string                  `json:"commit"`
	Machine  string                  `json:"machine"`
	Verdicts []history.CheckerReport `json:"verdicts"`
	// Basis holds the inputs that the checkers need in addition to the history.
	Basis      check.Basis         `json:"basis"`
	Operations []history.Operation `json:"-"`
	Events     []history.Event     `json:"-"`
}

// verdictDocument is the content of verdict.json.
type verdictDocument struct {
	Result history.Result `json:"result"`
	Reason string         `json:"reason"`
	// Counts allows the Read function to detect a truncated history or events file.
	Counts struct {
		Operations int `json:"operations"`
		Events     int `json:"events"`
	} `json:"counts"`
	*Run
}

// Result returns the worst result of the run's checkers. It is Undecided if there are no verdicts,
// and Skipped if all checkers were skipped.
func (r *Run) Result() history.Result { return history.Worst(r.Verdicts) }

// reason explains the run's result, using the first checker that had that result.
func (r *Run) reason() string {
	result := r.Result()
	for _, v := range r.Verdicts {
		switch {
		case result == history.Pass:
			return fmt.Sprintf("no violation in %d operations and %d events", len(r.Operations), len(r.Events))
		case history.WorstOf(v.Result) != result:
		case len(v.Violations) > 0:
			return v.Checker + ": " + v.Violations[0].String()
		default:
			return v.Checker + ": " + v.Text
		}
	}
	return "nothing was checked"
}

// Write saves a run in dir, creating dir if necessary. The HTML report is written last, so a
// directory that contains it is complete.
func Write(dir string, r *Run) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if err := writeLines(filepath.Join(dir, historyFile), r.Operations); err != nil {
		return err
	}
	if err := writeLines(filepath.Join(dir, eventsFile), r.Events); err != nil {
		return err
	}
	document := verdictDocument{Result: r.Result(), Reason: r.reason(), Run: r}
	document.Counts.Operations, document.Counts.Events = len(r.Operations), len(r.Events)
	text, err := json.MarshalIndent(document, "", "  ")
	if err != nil {
		return fmt.Errorf("%s: %w", verdictFile, err)
	}
	if err := os.WriteFile(filepath.Join(dir, verdictFile), append(text, '\n'), 0o644); err != nil {
		return err
	}
	return writePage(filepath.Join(dir, pageFile), "run", newPage(document))
}

func writeLines[T any](path string, records []T) (err error) {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := history.Write(f, records); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// Read loads a run saved by Write. It fails if the number of operations or events differs from the
// counts in verdict.json, because a truncated history could wrongly pass the checks.
func Read(dir string) (*Run, error) {
	text, err := os.ReadFile(filepath.Join(dir, verdictFile))
	if err != nil {
		return nil, err
	}
	document := verdictDocument{Run: &Run{}}
	if err := json.Unmarshal(text, &document); err != nil {
		return nil, fmt.Errorf("%s: %w", filepath.Join(dir, verdictFile), err)
	}
	r := document.Run
	if r.Operations, err = readLines[history.Operation](filepath.Join(dir, historyFile), document.Counts.Operations); err != nil {
		return nil, err
	}
	if r.Events, err = readLines[history.Event](filepath.Join(dir, eventsFile), document.Counts.Events); err != nil {
		return nil, err
	}
	return r, nil
}

func readLines[T any](path string, want int) ([]T, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	records, err := history.Read[T](f)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if len(records) != want {
		return nil, fmt.Errorf("%s: %d records where %s counts %d", path, len(records), verdictFile, want)
	}
	return records, nil
}
