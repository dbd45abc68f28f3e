package report

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/kvonce/kvonce/jepsen/history"
)

// Summary is one run's row on the overview page.
type Summary struct {
	Name, Scenario string
	Result         history.Result
	// Reason explains the result in one sentence. For a skipped scenario, it states why the
	// scenario cannot run.
	Reason  string
	Seconds float64
	// Dir is the run's directory, relative to the overview page. It is empty if the run has no
	// directory, for example because the scenario was skipped.
	Dir string
	// Repeated marks an undecided run that was retried. The run is listed, but does not affect the
	// overall result.
	Repeated bool
}

// Summary returns the run's row for the overview page. The argument dir is the run's directory,
// relative to that page.
func (r *Run) Summary(dir string) Summary {
	s := Summary{Name: r.Name, Scenario: r.Scenario, Result: r.Result(), Reason: r.About, Seconds: r.Seconds, Dir: dir}
	if s.Result != history.Pass || s.Reason == "" {
		s.Reason = r.reason()
	}
	return s
}

// WriteIndex writes the overview page of runs to dir/index.html, creating dir if necessary.
func WriteIndex(dir string, runs []Summary) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	var results []history.Result
	for _, s := range runs {
		if !s.Repeated {
			results = append(results, s.Result)
		}
	}
	return writePage(filepath.Join(dir, pageFile), "overview", struct {
		Result history.Result
		Reason string
		Runs   []Summary
	}{history.WorstOf(results...), tally(runs), runs})
}

// tally formats the number of runs with each result, worst result first.
func tally(runs []Summary) string {
	var parts []string
	for _, result := range []history.Result{history.Fail, history.Undecided, history.Pass, history.Skipped} {
		n := 0
		for _, s := range runs {
			if history.WorstOf(s.Result) == result {
				n++
			}
		}
		if n > 0 {
			parts = append(parts, fmt.Sprint(n, " ", result))
		}
	}
	return fmt.Sprintf("%d runs: %s", len(runs), strings.Join(parts, ", "))
}
