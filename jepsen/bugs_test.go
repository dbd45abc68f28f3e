//go:build linux

package jepsen_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/scenario"
)

// minReplayed is the minimum number of bug reports in BUGS.md that must name a Go test. The other
// reports may name a scenario, or explain why the bug is not replayed.
const minReplayed = 60

var (
	rowName = regexp.MustCompile(`^[A-Z][0-9]+$`)
	proof   = regexp.MustCompile("`([^`]+)`")
	reason  = regexp.MustCompile(`^not replayed: \S`)
)

// A row is one row of the table in BUGS.md.
type row struct {
	name, issues, replay, proof string
}

// TestBugTable checks that each row of BUGS.md either names existing tests or explains why it has
// none, and that at least minReplayed rows name a Go test.
func TestBugTable(t *testing.T) {
	known := map[string]map[string]bool{}
	replayed, seen := 0, map[string]bool{}
	for _, r := range readBugTable(t) {
		require.False(t, seen[r.name], "row %s appears twice", r.name)
		seen[r.name] = true
		require.NotEmpty(t, r.issues, "row %s links to no bug report", r.name)
		require.NotEmpty(t, r.replay, "row %s", r.name)
		if checkRow(t, known, r) {
			replayed++
		}
	}
	require.GreaterOrEqual(t, replayed, minReplayed, "rows with a test that exists")
	t.Logf("%d rows, %d with a Go test", len(seen), replayed)
}

// checkRow checks that every test and scenario named in r exists, and reports whether r names a Go
// test.
func checkRow(t *testing.T, known map[string]map[string]bool, r row) bool {
	t.Helper()
	names := proof.FindAllStringSubmatch(r.proof, -1)
	if len(names) == 0 {
		require.Regexp(t, reason, r.proof, "row %s has neither a test nor a reason", r.name)
		return false
	}
	tested := false
	for _, n := range names {
		if s, ok := strings.CutPrefix(n[1], "scenario:"); ok {
			require.NotNil(t, scenario.Named(s), "row %s: scenario %s is unknown", r.name, s)
			continue
		}
		dir, test, ok := strings.Cut(n[1], ".")
		require.True(t, ok, "row %s: %q is not of the form package.TestName", r.name, n[1])
		if known[dir] == nil {
			known[dir] = testNames(t, dir)
		}
		require.True(t, known[dir][test], "row %s: %s has no %s", r.name, dir, test)
		tested = true
	}
	return tested
}

// readBugTable returns the rows of BUGS.md.
func readBugTable(t *testing.T) []row {
	t.Helper()
	text, err := os.ReadFile("BUGS.md")
	require.NoError(t, err)
	var rows []row
	for line := range strings.Lines(string(text)) {
		cells := strings.Split(strings.Trim(strings.TrimSpace(line), "|"), "|")
		for i := range cells {
			cells[i] = strings.TrimSpace(cells[i])
		}
		if !rowName.MatchString(cells[0]) {
			continue
		}
		require.Len(t, cells, 4, "row %s", cells[0])
		rows = append(rows, row{cells[0], cells[1], cells[2], cells[3]})
	}
	return rows
}

// testNames returns the names of the test functions in the package at dir, which is relative to the
// module root.
func testNames(t *testing.T, dir string) map[string]bool {
	t.Helper()
	files, err := filepath.Glob(filepath.Join("..", filepath.FromSlash(dir), "*_test.go"))
	require.NoError(t, err)
	require.NotEmpty(t, files, "package %s has no test files", dir)
	names := map[string]bool{}
	for _, file := range files {
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		for _, d := range parsed.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Recv == nil && strings.HasPrefix(f.Name.Name, "Test") {
				names[f.Name.Name] = true
			}
		}
	}
	return names
}
