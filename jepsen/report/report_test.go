package report_test

import (
	"encoding/json"
	"html"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/report"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// write saves a run and returns its directory and its HTML report.
func write(t *testing.T, r *report.Run) (dir, page string) {
	t.Helper()
	dir = filepath.Join(t.TempDir(), "a", "run")
	require.NoError(t, report.Write(dir, r))
	return dir, read(t, filepath.Join(dir, "index.html"))
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(text)
}

// visible returns the text of an HTML page without tags.
func visible(page string) string {
	return strings.Join(strings.Fields(html.UnescapeString(regexp.MustCompile(`(?s)<style>.*?</style>|<[^>]*>`).ReplaceAllString(page, " "))), " ")
}

// heading returns the text of the page's h1 element.
func heading(t *testing.T, page string) string {
	t.Helper()
	found := regexp.MustCompile(`(?s)<h1.*?</h1>`).FindString(page)
	require.NotEmpty(t, found, "the page begins with its verdict")
	return visible(found)
}

func TestSavedRunIsReadBackUnchanged(t *testing.T) {
	for name, r := range map[string]*report.Run{"sample": sample(), "broken": broken(), "empty": {}} {
		dir, _ := write(t, r)
		got, err := report.Read(dir)
		require.NoError(t, err, name)
		require.Equal(t, r, got, name)
	}
}

func TestVerdictFileHasResultAndCounts(t *testing.T) {
	dir, _ := write(t, broken())
	var got struct {
		Result     history.Result
		Reason     string
		Seed       string
		Counts     map[string]int
		Operations []any
		Verdicts   []history.CheckerReport
	}
	require.NoError(t, json.Unmarshal([]byte(read(t, filepath.Join(dir, "verdict.json"))), &got))
	require.Equal(t, history.Fail, got.Result)
	require.Contains(t, got.Reason, "duplicate effect")
	require.Equal(t, "18446744073709551615", got.Seed)
	require.Len(t, got.Verdicts, 3)
	require.Empty(t, got.Operations, "they are in history.jsonl")
	require.Equal(t, len(sample().Operations), got.Counts["operations"])
}

func TestReadRejectsTruncatedHistory(t *testing.T) {
	for _, file := range []string{"history.jsonl", "events.jsonl"} {
		dir, _ := write(t, sample())
		path := filepath.Join(dir, file)
		text := read(t, path)
		require.NoError(t, os.WriteFile(path, []byte(text[:strings.LastIndex(text[:len(text)-1], "\n")+1]), 0o644))
		_, err := report.Read(dir)
		require.ErrorContains(t, err, file)
		require.NoError(t, os.Remove(path))
		_, err = report.Read(dir)
		require.ErrorIs(t, err, os.ErrNotExist)
	}
	_, err := report.Read(t.TempDir())
	require.ErrorIs(t, err, os.ErrNotExist)
}

func TestPageHeadingShowsResultAndReason(t *testing.T) {
	pass := history.CheckerReport{Checker: "linearizable", Result: history.Pass, Text: "8 keys"}
	skipped := history.CheckerReport{Checker: "disk", Result: history.Skipped, Text: "FUSE is missing"}
	undecided := history.CheckerReport{Checker: "liveness", Result: history.Undecided, Text: "ran out of time"}
	fail := history.CheckerReport{Checker: "replicas", Result: history.Fail, Text: "two digests"}
	for want, verdicts := range map[string][]history.CheckerReport{
		"unknown: nothing was checked":                    nil,
		"pass: no violation in 0 operations and 0 events": {skipped, pass},
		"skipped: disk: FUSE is missing":                  {skipped},
		"unknown: liveness: ran out of time":              {pass, undecided},
		"unknown: x: ?":                                   {{Checker: "x", Result: "strange", Text: "?"}},
		"fail: replicas: two digests":                     {pass, undecided, fail},
	} {
		_, page := write(t, &report.Run{Verdicts: verdicts})
		require.Equal(t, want, heading(t, page))
	}
	_, page := write(t, broken())
	require.Equal(t, "fail: exactly-once: duplicate effect k4: element 7.500 appears twice in the list", heading(t, page))
}

func TestPageShowsRunDetails(t *testing.T) {
	r := broken()
	_, page := write(t, r)
	text := visible(page)
	for _, v := range r.Verdicts {
		require.Contains(t, text, v.Checker)
		require.Contains(t, text, v.Text)
	}
	for _, want := range []string{
		r.Command, "18446744073709551615", r.Commit, r.Machine, r.Backend,
		`5.000 s {"id":501,`, `"attempts":[{"node":"n1","outcome":"unknown"`, "V2 duplicate effect", "term 2", "kill9 leader", "2026-03-04 05:06:07 UTC",
	} {
		require.Contains(t, text, want)
	}
	require.NotRegexp(t, `(src|href)=|@import|https?:`, page, "the page needs no network")
	require.NotContains(t, page, "ZgotmplZ")
}

// bars returns the left offset and width, in percent, of each bar with the given CSS class.
func bars(page, class string) (all []string) {
	for _, found := range regexp.MustCompile(`<i class="`+class+`"[^>]*style="left:([\d.]+%;width:[\d.]+%)`).FindAllStringSubmatch(page, -1) {
		all = append(all, found[1])
	}
	return all
}

// A leader's bar ends when another node becomes leader in a higher term, or when the leader's
// process exits. A fault is shown as confirmed from its confirmation until it is healed.
func TestTimelineShowsLeadersOutagesAndFaults(t *testing.T) {
	at := func(seconds int64) int64 { return seconds * second }
	_, page := write(t, &report.Run{Nodes: []string{"n1", "n2", "n3"}, Events: []history.Event{
		{At: at(0), Type: history.Started, Node: "n1"}, {At: at(10), Type: history.Leader, Node: "n1", Term: 2},
		{At: at(20), Type: history.FaultInjected, Fault: "cut", Node: "n1"}, {At: at(25), Type: history.FaultConfirmed, Fault: "cut", Node: "n1"},
		{At: at(30), Type: history.Leader, Node: "n2", Term: 3}, {At: at(40), Type: history.FaultHealed, Fault: "cut", Node: "n1"},
		{At: at(50), Type: history.Exited, Node: "n2"}, {At: at(60), Type: history.Started, Node: "n2"},
		{At: at(70), Type: history.Leader, Node: "n1", Term: 4}, {At: at(80), Type: history.Leader, Node: "n3", Term: 4}, {At: at(100), Type: history.Note},
	}})
	require.Equal(t, []string{"10.00%;width:20.00%", "70.00%;width:30.00%", "30.00%;width:20.00%", "80.00%;width:20.00%"}, bars(page, "leader"), "two leaders of the same term are both shown")
	require.Equal(t, []string{"50.00%;width:10.00%"}, bars(page, "down"))
	require.Equal(t, []string{"20.00%;width:5.00%"}, bars(page, "injected"))
	require.Equal(t, []string{"25.00%;width:15.00%"}, bars(page, "confirmed"))
}

// Operations contain arbitrary client data, which must not be interpreted as HTML.
func TestPageEscapesHTML(t *testing.T) {
	const evil = `"><script>alert(1)</script><svg onload=x>`
	r := broken()
	r.Name, r.Scenario, r.Command, r.Machine, r.Nodes = evil, evil, evil, evil, []string{evil}
	r.Operations[500].Argument, r.Operations[500].Code, r.Operations[500].Attempts[0].Code = evil, evil, evil
	r.Verdicts[0].Text, r.Verdicts[0].Violations[0].Text, r.Verdicts[0].Violations[0].Kind = evil, evil, evil
	r.Events[4].Fault, r.Events[5].Text, r.Events[3].Node = evil, evil, evil
	_, page := write(t, r)
	require.NotContains(t, page, "<script")
	require.NotContains(t, page, "<svg onload")
	require.Contains(t, page, "&lt;script&gt;alert(1)")
}

func TestWriteRejectsNaN(t *testing.T) {
	require.Error(t, report.Write(t.TempDir(), &report.Run{Seconds: math.NaN()}))
}

// The report of an 8-hour run with many operations, faults and violations is small enough for a
// browser.
func TestPageSizeIsBoundedForLongRun(t *testing.T) {
	slow.Test(t)
	r := &report.Run{Seconds: 8 * 3600, Verdicts: []history.CheckerReport{{Checker: "c", Result: history.Fail}}}
	for i := range uint64(20_000) {
		at := int64(i) * 8 * 3600 * second / 20_000
		r.Operations = append(r.Operations, history.Operation{ID: i, Outcome: history.Unknown, Start: at, Answer: strings.Repeat("x", 1000)})
		r.Events = append(r.Events, history.Event{At: at, Type: history.Note, Text: "n"})
		if i%100 == 0 {
			name := string(rune('A' + i/100))
			r.Events = append(r.Events, history.Event{At: at, Type: history.FaultInjected, Fault: name})
			r.Verdicts[0].Violations = append(r.Verdicts[0].Violations, history.Violation{Kind: name, Operations: make([]uint64, 100)})
		}
	}
	_, page := write(t, r)
	require.Less(t, len(page), 1<<20)
	require.Contains(t, visible(page), "200 violations in total; see verdict.json for the rest.")
}

func TestOverviewListsAndLinksRuns(t *testing.T) {
	dir := t.TempDir()
	runs := []report.Summary{
		broken().Summary("run-1"),
		{Scenario: "power cut <of all>", Result: history.Skipped, Reason: "FUSE is missing."},
		sample().Summary("run-2"),
	}
	require.NoError(t, report.WriteIndex(dir, runs))
	page := read(t, filepath.Join(dir, "index.html"))
	require.Equal(t, "fail: 3 runs: 1 fail, 1 pass, 1 skipped", heading(t, page))
	require.Contains(t, visible(page), "power cut <of all> skipped 0.0 s FUSE is missing.")
	require.Contains(t, page, `href="./run-1/index.html"`)
	require.Equal(t, 2, strings.Count(page, "href="), "a skipped scenario has no directory")
}

func TestOverviewReportsPassOnlyIfRunsAreConclusive(t *testing.T) {
	skipped := report.Summary{Scenario: "s", Result: history.Skipped, Reason: "no root"}
	undecided := report.Summary{Scenario: "u", Result: history.Undecided}
	pass := report.Summary{Scenario: "p", Result: history.Pass}
	repeated := report.Summary{Scenario: "u", Result: history.Undecided, Repeated: true}
	for _, c := range []struct {
		want string
		runs []report.Summary
	}{
		{"unknown: 0 runs: ", nil},
		{"skipped: 1 runs: 1 skipped", []report.Summary{skipped}},
		{"unknown: 2 runs: 1 unknown, 1 pass", []report.Summary{undecided, pass}},
		{"pass: 2 runs: 1 unknown, 1 pass", []report.Summary{repeated, pass}},
		{"pass: 2 runs: 1 pass, 1 skipped", []report.Summary{pass, skipped}},
		{"unknown: 2 runs: 1 unknown, 1 pass", []report.Summary{{Result: "odd"}, pass}},
	} {
		dir := t.TempDir()
		require.NoError(t, report.WriteIndex(dir, c.runs))
		require.Equal(t, strings.TrimSpace(c.want), heading(t, read(t, filepath.Join(dir, "index.html"))))
	}
}
