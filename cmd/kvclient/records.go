package main

import (
	"iter"
	"slices"
	"strings"
)

// printRecord prints one record: as one line per column in plain output, as a one-row table, or as
// a JSON object.
func (a *app) printRecord(heading string, row []string, f fields) error {
	switch a.output {
	case "json":
		return a.json(f)
	case "table":
		return a.table(heading, [][]string{row})
	}
	for i, name := range strings.Fields(heading) {
		a.printf("%-18s %s\n", strings.ToLower(name), row[i])
	}
	return nil
}

// listColumns returns the heading and row function of a list. The given row function returns the
// columns of heading and details. A table adds those of the details that are named in extra. Plain
// output does not, because scripts parse it.
func listColumns[T any](a *app, heading, extra, details string, row func(*T) []string) (string, func(*T) []string) {
	if a.output != "table" {
		return heading, row
	}
	all, shown := strings.Fields(heading+details), strings.Fields(heading+extra)
	return heading + extra, func(x *T) (cells []string) {
		full := row(x)
		for _, name := range shown {
			cells = append(cells, full[slices.Index(all, name)])
		}
		return cells
	}
}

// printRecords prints records as tab-separated lines (plain output), as a table, or as a JSON
// object that holds an array under the given name. Plain and table output show only as many columns
// as the heading has.
func printRecords[T any](a *app, name, heading string, all iter.Seq2[T, error], row func(*T) []string, object func(*T) fields) error {
	switch a.output {
	case "json":
		return printJSON(a, envelope{name: name}, all, object)
	case "table":
		return printTable(a, heading, all, row)
	}
	columns := len(strings.Fields(heading))
	return printLines(a, all, func(x *T) []string { return row(x)[:columns] })
}
