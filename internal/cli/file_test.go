package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/require"
)

func fileWith(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "test.yaml")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func TestConfigFileSetsOnlyUnsetFlags(t *testing.T) {
	const text = "# a comment\nn: 056534\nMax_Wait: 1m 30s\nlist:\n  - a\n  - b\ntext: from the file\nlimit:\nprefix: true\n"
	wide := []byte{0xff, 0xfe}
	for _, u := range utf16.Encode([]rune(text)) {
		wide = append(wide, byte(u), byte(u>>8))
	}
	for name, saved := range map[string]string{
		"plain UTF-8": text, "byte order mark": "\ufeff" + text, "CRLF line endings": strings.ReplaceAll(text, "\n", "\r\n"), "in UTF-16": string(wide),
		"no final newline": strings.TrimSpace(text),
	} {
		t.Run(name, func(t *testing.T) {
			o := newOptions()
			require.NoError(t, Parse(o.FlagSet, []string{"--text", "flag"}))
			require.NoError(t, FillFile(o.FlagSet, fileWith(t, saved)))
			require.Equal(t, []any{56534, 90 * time.Second, []string{"a", "b"}, "flag", uint64(0), true}, []any{o.n, o.wait, o.list, o.text, o.limit, o.prefix})
			require.Equal(t, "test.yaml, line 2, n", Where(o.FlagSet, "n"))
		})
	}
}

func TestConfigFileAcceptsEveryListSyntax(t *testing.T) {
	for _, text := range []string{"list: a=1, b=2", "list: [a=1, b=2]", "list: {a: 1, b: 2}", "list:\n  a: 1\n  b: 2\n"} {
		o := newOptions()
		require.NoError(t, FillFile(o.FlagSet, fileWith(t, text)), text)
		require.Equal(t, []string{"a=1", "b=2"}, o.list, text)
	}
}

func TestConfigFileErrorsDescribeTheProblem(t *testing.T) {
	for text, want := range map[string]string{
		"n: 1\nmaxwait: 1s":            "test.yaml, line 2, maxwait: unknown option; did you mean max-wait?",
		"something: 1":                 "something: unknown option",
		"n: 1\nN: 2":                   "line 2, N: duplicate option",
		"n: many":                      `test.yaml, line 1, n is "many", must be an integer`,
		"text: [a, b]":                 "text must be a single value",
		"list: [[a]]":                  "must be a list of single values",
		"- n":                          `with lines such as "id: n1"`,
		"just text":                    `with lines such as "id: n1"`,
		"n: 1\n\tlimit: 2":             "line 2",
		strings.Repeat("#", maxFile+1): "larger than",
	} {
		require.ErrorContains(t, FillFile(newOptions().FlagSet, fileWith(t, text)), want, "%.40s", text)
	}
	for _, text := range []string{"", "# nothing\n", "---\n"} {
		require.NoError(t, FillFile(newOptions().FlagSet, fileWith(t, text)), text)
	}
	require.ErrorContains(t, FillFile(newOptions().FlagSet, "/nowhere/test.yaml"), "/nowhere/test.yaml: no such file")
}
