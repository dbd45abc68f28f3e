//go:build linux

package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/report"
)

// An undecided round gets up to three attempts, and only the last attempt counts. An attempt that
// finds a violation is never retried.
func TestUndecidedRoundsAreRetried(t *testing.T) {
	const pass, unknown, fail = history.Pass, history.Undecided, history.Fail
	for name, c := range map[string]struct {
		tries []history.Result // the last entry is an extra attempt that must not run
		want  history.Result
	}{
		"passed":                  {[]history.Result{pass, fail}, pass},
		"passed in the end":       {[]history.Result{unknown, unknown, pass, fail}, pass},
		"undecided in the end":    {[]history.Result{unknown, unknown, unknown, pass}, unknown},
		"violation":               {[]history.Result{fail, pass}, fail},
		"violation in the end":    {[]history.Result{unknown, fail, pass}, fail},
		"skipped on this machine": {[]history.Result{history.Skipped, fail}, pass},
	} {
		t.Run(name, func(t *testing.T) {
			r := &runner{results: []history.Result{pass}}
			attempts := 0
			_, err := r.round(func() (history.Result, error) {
				result := c.tries[attempts]
				attempts++
				r.results, r.runs = append(r.results, result), append(r.runs, report.Summary{Result: result})
				return result, nil
			})
			require.NoError(t, err)
			require.Equal(t, len(c.tries)-1, attempts)
			require.Len(t, r.results, 2, "one for each round")
			require.Equal(t, c.want, r.worst())
			require.Len(t, r.runs, attempts, "all are listed")
		})
	}
}
