// Package doctest lets tests locate parts of the manual by markers, so that the manual's wording
// can change freely.
//
// A marker is an HTML comment on the line before a fenced code block or a table:
//
//	<!-- test: restore -->
//
// Several blocks may share a marker. All paths are relative to the repository root.
package doctest

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Block is a fenced code block.
type Block struct {
	Marker   string // empty if the block has no marker
	Language string
	Text     string // the content, with the fence's indentation removed
}

var (
	fenced       = regexp.MustCompile("(?ms)^(?: *<!-- test: ([^\n]+) -->\n)?( *)```(\\w*)\n(.*?)^ *```$")
	backslash    = regexp.MustCompile(`\\\n\s*`)
	continuation = regexp.MustCompile(`\n(?: +|(}))`)
)

// Commands returns the block's shell commands, one per element. Continuation lines and indented
// lines are joined to their command, and comment lines are dropped.
func (b Block) Commands() (commands []string) {
	text := continuation.ReplaceAllString(backslash.ReplaceAllString(b.Text, ""), " $1")
	for line := range strings.SplitSeq(text, "\n") {
		if line != "" && !strings.HasPrefix(line, "#") {
			commands = append(commands, line)
		}
	}
	return commands
}

// Path returns the absolute path of a file in the repository.
func Path(t testing.TB, name string) string {
	t.Helper()
	dir, err := os.Getwd()
	require.NoError(t, err)
	for {
		// Nested modules have a go.mod file too. An edit of the file that marks the root reruns
		// every caller, so it is not a page.
		if _, err := os.Stat(filepath.Join(dir, "Makefile")); err == nil {
			return filepath.Join(dir, name)
		}
		require.NotEqual(t, dir, filepath.Dir(dir), "the working directory is outside the repository")
		dir = filepath.Dir(dir)
	}
}

// Read returns the text of a page.
func Read(t testing.TB, page string) string {
	t.Helper()
	text, err := os.ReadFile(Path(t, page))
	require.NoError(t, err)
	return strings.ReplaceAll(string(text), "\r\n", "\n")
}

// Pages lists the pages of the manual.
func Pages(t testing.TB) []string {
	t.Helper()
	pages, err := fs.Glob(os.DirFS(Path(t, ".")), "docs/*/*.md")
	require.NoError(t, err)
	require.NotEmpty(t, pages)
	return pages
}

// AllBlocks returns every code block of a page, in order.
func AllBlocks(t testing.TB, page string) []Block {
	t.Helper()
	return parseBlocks(Read(t, page))
}

func parseBlocks(page string) (blocks []Block) {
	for _, m := range fenced.FindAllStringSubmatch(page, -1) {
		text := strings.ReplaceAll("\n"+m[4], "\n"+m[2], "\n")[1:]
		blocks = append(blocks, Block{Marker: m[1], Language: m[3], Text: text})
	}
	return blocks
}

// Blocks returns the code blocks that have the marker, in order. It fails if there are none.
func Blocks(t testing.TB, page, marker string) (blocks []Block) {
	t.Helper()
	for _, b := range AllBlocks(t, page) {
		if b.Marker == marker {
			blocks = append(blocks, b)
		}
	}
	require.NotEmpty(t, blocks, "%s has no code block marked %q", page, marker)
	return blocks
}

// Commands returns the shell commands of the code blocks that have the marker.
func Commands(t testing.TB, page, marker string) (commands []string) {
	t.Helper()
	for _, b := range Blocks(t, page, marker) {
		commands = append(commands, b.Commands()...)
	}
	return commands
}

// Paragraph returns the table or list that follows the marker, up to the next blank line.
func Paragraph(t testing.TB, page, marker string) string {
	t.Helper()
	_, rest, found := strings.Cut(Read(t, page), "<!-- test: "+marker+" -->\n")
	require.True(t, found, "%s has no marker %q", page, marker)
	paragraph, _, _ := strings.Cut(strings.TrimLeft(rest, "\n"), "\n\n")
	return paragraph
}
