package codes

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

// generatedList is a list of codes inside a file that is otherwise written by hand.
type generatedList struct {
	file string
	// The list is between the only occurrence of start and the first occurrence of end after it.
	start, end string
	separator  string
	// item formats a code, or returns "" to omit it.
	item func(Row) string
}

var generatedLists = []generatedList{{
	file:  "internal/server/httpapi/openapi.json",
	start: `"pattern": "^[A-Z_]+$", "examples": [` + "\n", end: "\n          ]", separator: ",\n",
	item: func(r Row) string { return formatIf(r.HTTP != 0, "            %q", r.Name) },
}, {
	// The Python client looks up only the codes that nodes return.
	file:  "sdk/python/src/kvonce/_store/problem.py",
	start: "_CLASSES: dict[str, type[KvonceError]] = {\n", end: "\n}", separator: "\n",
	item: func(r Row) string {
		// Only TypeScript has the class of CANCELLED.
		return formatIf(r.Class != "" && r.HTTP != 0 && r.Name != "CANCELLED", "    %q: errors.%s,", r.Name, r.Class)
	},
}, {
	file:  "sdk/typescript/src/core/errors.ts",
	start: "const classByCode = new Map<string, typeof KvonceError>([\n", end: "\n]);", separator: "\n",
	item: func(r Row) string {
		// In TypeScript, a FENCED response is a plain KvonceError, which the once function wraps in
		// a LeaseLostError.
		return formatIf(r.Class != "" && r.Name != "FENCED", "  [%q, %s],", r.Name, r.Class)
	},
}}

func formatIf(include bool, format string, args ...any) string {
	if !include {
		return ""
	}
	return fmt.Sprintf(format, args...)
}

func (l generatedList) text() string {
	var items []string
	for row := range Rows() {
		if item := l.item(row); item != "" {
			items = append(items, item)
		}
	}
	return strings.Join(items, l.separator)
}

// With the -update-docs flag of package doctest, this test rewrites the lists instead of checking
// them.
func TestGeneratedListsMatchErrorCodeTable(t *testing.T) {
	for _, l := range generatedLists {
		t.Run(l.file, func(t *testing.T) {
			source := doctest.Read(t, l.file)
			require.Equal(t, 1, strings.Count(source, l.start), "occurrences of %q", l.start)
			before, rest, _ := strings.Cut(source, l.start)
			list, after, found := strings.Cut(rest, l.end)
			require.True(t, found, "the list does not end with %q", l.end)
			if flag.Lookup("update-docs").Value.String() == "true" {
				updated := before + l.start + l.text() + l.end + after
				require.NoError(t, os.WriteFile(doctest.Path(t, l.file), []byte(updated), 0o644))
				return
			}
			require.Equal(t, l.text(), list, "the list is out of date: run go generate ./...")
		})
	}
}
