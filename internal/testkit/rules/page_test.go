package main

//go:generate go test -run TestPage . -update-docs

import (
	"fmt"
	"slices"
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

const introduction = `# Differences between languages

These tables show only the rules that differ between the languages. The other rules in the
[full table](../../internal/testkit/rules/table.go) hold in all of them. "Yes" means that a test of the rule passes for
every commit, and any other entry has a numbered reason below its table. For what no implementation can detect or
prevent, see the [known limitations](known-limitations.md).
`

func TestPage(t *testing.T) {
	page := introduction
	for _, s := range table {
		page += s.markdown()
	}
	doctest.Generated(t, "docs/reference/differences.md", page)
}

func (s section) markdown() string {
	var rows [][]string
	var reasons []string
	for _, r := range s.rules {
		if !slices.ContainsFunc(r.cells, func(c cell) bool { return c.reason != "" }) {
			continue
		}
		line := []string{r.text}
		for _, c := range r.cells {
			if c.reason == "" {
				line = append(line, c.answer)
				continue
			}
			if !slices.Contains(reasons, c.reason) {
				reasons = append(reasons, c.reason)
			}
			line = append(line, fmt.Sprintf("**%s** (%d)", c.answer, slices.Index(reasons, c.reason)+1))
		}
		rows = append(rows, line)
	}
	header := append([]string{"Rule"}, s.columns...)
	text := fmt.Sprintf("\n## %s\n\n%s\n\n%s\n", s.title, s.introduction, doctest.Table(header, rows))
	for i, reason := range reasons {
		text += fmt.Sprintf("%d. %s\n", i+1, reason)
	}
	return text
}
