package codes

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"text/template"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

//go:generate go test -run TestReference|TestGeneratedLists . -update-docs

func TestReference(t *testing.T) {
	tmpl, err := template.New("errors.md.tmpl").Funcs(template.FuncMap{"table": codeTable}).ParseFiles("testdata/errors.md.tmpl")
	require.NoError(t, err)
	var page strings.Builder
	require.NoError(t, tmpl.Execute(&page, map[string]any{"Table": Table, "Exits": Exits}))
	doctest.Generated(t, "docs/reference/errors.md", page.String())
}

// codeTable formats a group of codes, without the columns that are empty for all of them.
func codeTable(group []Row) string {
	rows := [][]string{{"Code", "Meaning", "HTTP", "Exit code", "Go"}}
	for _, r := range group {
		row := []string{"`" + r.Name + "`", r.Meaning, strconv.Itoa(r.HTTP), strconv.Itoa(r.Exit), "`" + r.Err + "`"}
		for i, cell := range row {
			if cell == "0" || cell == "``" {
				row[i] = ""
			}
		}
		rows = append(rows, row)
	}
	for column := len(rows[0]) - 1; column >= 0; column-- {
		if !slices.ContainsFunc(rows[1:], func(row []string) bool { return row[column] != "" }) {
			for i := range rows {
				rows[i] = slices.Delete(rows[i], column, column+1)
			}
		}
	}
	return doctest.Table(rows[0], rows[1:])
}
