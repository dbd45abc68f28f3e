// Package table formats the results of the benchmarks as Markdown tables.
package table

import (
	"fmt"
	"strings"
)

// Table is a header and rows of formatted cells.
type Table struct {
	header []string
	rows   [][]string
}

// New returns a table with the given column titles.
func New(header ...string) *Table { return &Table{header: header} }

// Add appends a row.
func (t *Table) Add(cells ...string) { t.rows = append(t.rows, cells) }

// String returns the table in Markdown.
func (t *Table) String() string {
	var text strings.Builder
	text.WriteString(line(t.header))
	text.WriteString(strings.Repeat("|---", len(t.header)) + "|\n")
	for _, row := range t.rows {
		text.WriteString(line(row))
	}
	return text.String()
}

func line(cells []string) string { return "| " + strings.Join(cells, " | ") + " |\n" }

// Print writes a caption and the table to standard output, unless the table has no rows.
func (t *Table) Print(caption string) {
	if len(t.rows) > 0 {
		fmt.Printf("\n%s\n\n%s", caption, t)
	}
}
