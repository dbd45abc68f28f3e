package doctest

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCodeBlocksAreFoundInsideLists(t *testing.T) {
	page := strings.ReplaceAll(`1. Start.

   <!-- test: start -->
   ~~~sh
   # a comment
   one \
     --flag
   two &&
     three
   ~~~

~~~json
{}
~~~
`, "~", "`")
	blocks := parseBlocks(page)
	require.Len(t, blocks, 2)
	require.Equal(t, "start", blocks[0].Marker)
	require.Equal(t, []string{"one --flag", "two && three"}, blocks[0].Commands())
	require.Equal(t, Block{Language: "json", Text: "{}\n"}, blocks[1])
}

func TestGeneratedTableEscapesCells(t *testing.T) {
	require.Equal(t, "| Flag |\n|---|\n| a\\|b c |\n", Table([]string{"Flag"}, [][]string{{"a|b\nc"}}))
}
