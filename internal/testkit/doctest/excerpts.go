package doctest

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Excerpts checks that each of a page's blocks with the marker "excerpt" is a part of one of the
// files, apart from white space.
func Excerpts(t testing.TB, page string, files ...string) {
	words := func(text string) string { return strings.Join(strings.Fields(text), " ") }
	var source string
	for _, file := range files {
		source += words(Read(t, file))
	}
	for _, block := range Blocks(t, page, "excerpt") {
		require.Contains(t, source, words(block.Text))
	}
}

// Program checks that a page's first excerpt is a whole Go program, without its package comment.
func Program(t testing.TB, page, file string) {
	const clause = "package main\n"
	_, program, _ := strings.Cut(Read(t, file), clause)
	require.Equal(t, clause+program, Blocks(t, page, "excerpt")[0].Text)
}
