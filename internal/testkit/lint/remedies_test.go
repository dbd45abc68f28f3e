package lint

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

var (
	// testedBy matches a mark, which names one or more tests, separated by commas.
	testedBy = regexp.MustCompile(`<!--\s*tested by:(.*?)-->`)
	// remedyHeading matches the heading row of a table of remedies.
	remedyHeading = regexp.MustCompile(`(?i)\|\s*(what to do|how\b|remed|fix|action)`)
	sectionStart  = regexp.MustCompile(`(?m)^#{2,} `)
	tableLines    = regexp.MustCompile(`(?m)(^ *\|.*\n?)+`)
	fencedBlock   = regexp.MustCompile("(?ms)^ *```.*?^ *```")

	troubleshootingSection = regexp.MustCompile(`(?ms)^## Troubleshooting$.*?(^## |\z)`)
)

// unmarkedRemedies returns the headings of the sections, and the rows of the remedy tables, that
// name no test. A table holds remedies if its heading says so or if any of its rows is marked.
func unmarkedRemedies(page string) (unmarked []string) {
	for _, section := range sectionStart.Split(fencedBlock.ReplaceAllString(page, ""), -1)[1:] {
		heading, body, _ := strings.Cut(section, "\n")
		if strings.TrimSpace(body) != "" && !testedBy.MatchString(body) {
			unmarked = append(unmarked, heading)
		}
		for _, table := range tableLines.FindAllString(body, -1) {
			rows := strings.Split(strings.TrimSpace(table), "\n")
			if len(rows) > 2 && (remedyHeading.MatchString(rows[0]) || testedBy.MatchString(table)) {
				unmarked = append(unmarked, slices.DeleteFunc(rows[2:], testedBy.MatchString)...)
			}
		}
	}
	return unmarked
}

// Each remedy in the runbook, or in another page's section "Troubleshooting", names the
// test that executes it. See docs/internals/changing.md.
func TestEveryRemedyNamesItsTest(t *testing.T) {
	for _, remedy := range unmarkedRemedies(doctest.Read(t, "docs/operations/runbook.md")) {
		t.Errorf("runbook.md: add <!-- tested by: TestName --> to: %s", remedy)
	}
	tests := testSources(t)
	for _, page := range checkedPages(t) {
		for _, remedy := range unmarkedRemedies(troubleshootingSection.FindString(doctest.Read(t, page))) {
			t.Errorf("%s: add <!-- tested by: TestName --> to: %s", page, remedy)
		}
		for _, mark := range testedBy.FindAllStringSubmatch(doctest.Read(t, page), -1) {
			for name := range strings.SplitSeq(mark[1], ",") {
				name, _, _ = strings.Cut(strings.TrimSpace(name), "/") // Only the top-level test is checked.
				exists := strings.HasPrefix(name, "Test") && strings.Contains(tests, "\nfunc "+name+"(")
				assert.True(t, exists, "%s: there is no test %q", page, name)
			}
		}
	}
}

func TestUnmarkedRemediesAreFound(t *testing.T) {
	const mark = "<!-- tested by: TestX -->"
	page := strings.Join([]string{
		"# Title", "An introduction.",
		"## Bare", "Restart it.",
		"## Group", "### Prose", "Restart it. " + mark, "```sh", "## a comment", "```",
		"| Request | Result |", "|---|---|", "| put | fails |", "",
		"| Symptom | What to do |", "|---|---|", "| a | b |", "",
		"| Code | Then |", "|---|---|", "| c | d " + mark + " |", "| e | f |",
	}, "\n")
	require.Equal(t, []string{"Bare", "| a | b |", "| e | f |"}, unmarkedRemedies(page))
}
