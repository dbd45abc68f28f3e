package tests

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// With -test.v=test2json, a test binary marks these lines with ^V, and prints each result at once.
var (
	nameLine   = regexp.MustCompile(`^\x16=== [A-Z]+ *(\S*)`)
	resultLine = regexp.MustCompile(`^\x16\s*--- (PASS|FAIL|SKIP): (\S+)`)
)

// report has the result and the output of each test. The name "" stands for the process.
type report struct {
	results map[string]string
	outputs map[string][]string
	current string
}

func newReport() *report {
	return &report{results: map[string]string{}, outputs: map[string][]string{}}
}

// add records a line of output. It returns the result that the line reports, if any.
func (r *report) add(line string) (result string) {
	if m := nameLine.FindStringSubmatch(line); m != nil {
		r.current = m[1]
		return ""
	}
	if m := resultLine.FindStringSubmatch(line); m != nil {
		result, r.current = m[1], m[2]
		r.results[r.current] = result
	} else if strings.HasPrefix(line, "panic: ") || strings.HasPrefix(line, "fatal error: ") {
		r.current = ""
	}
	r.outputs[r.current] = append(r.outputs[r.current], strings.TrimPrefix(line, "\x16"))
	return result
}

// failures returns the output of the process and of the tests that failed.
func (r *report) failures() string {
	var lines []string
	for _, name := range slices.Sorted(maps.Keys(r.outputs)) {
		if name == "" || r.results[name] == "FAIL" {
			lines = append(lines, r.outputs[name]...)
		}
	}
	return strings.Join(lines, "")
}

// passedWithoutACase returns the top-level tests that passed although all their subtests skipped.
func (r *report) passedWithoutACase() (names []string) {
	ranACase := map[string]bool{}
	for name, result := range r.results {
		if parent, _, isCase := strings.Cut(name, "/"); isCase {
			ranACase[parent] = ranACase[parent] || result == "PASS"
		}
	}
	for name, ran := range ranACase {
		if !ran && r.results[name] == "PASS" {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func TestReportShowsFailuresAndEmptyPasses(t *testing.T) {
	r := newReport()
	for _, line := range []string{
		"\x16=== RUN   TestA/sqlite", "wrong balance",
		"\x16=== NAME  TestB/sqlite", "irrelevant",
		"\x16--- PASS: TestB/sqlite (0.01s)", "\x16--- SKIP: TestB/mysql (0.00s)", "\x16--- PASS: TestB (0.01s)",
		"\x16--- FAIL: TestA/sqlite (0.01s)",
		"\x16--- SKIP: TestC/mysql (0.00s)", "\x16--- PASS: TestC (0.00s)",
		"panic: bug",
	} {
		r.add(line + "\n")
	}
	require.Equal(t, "panic: bug\nwrong balance\n--- FAIL: TestA/sqlite (0.01s)\n", r.failures())
	require.Equal(t, []string{"TestC"}, r.passedWithoutACase())
}
