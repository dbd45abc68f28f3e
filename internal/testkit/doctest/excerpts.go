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
