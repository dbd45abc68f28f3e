package lint

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

// Every shell code block in the docs has a test marker, and the target of each marker exists. See
// docs/internals/changing.md.
func TestShellBlocksHaveMarkers(t *testing.T) {
	tests := testSources(t)
	ci := doctest.Read(t, ".ci/run") + doctest.Read(t, ".ci/tests.sh") + doctest.Read(t, ".ci/sdk") +
		doctest.Read(t, ".ci/dependent") + doctest.Read(t, ".github/workflows/ci.yml")
	ci = strings.ReplaceAll(ci, "go_test ", "go test ") // That function only adds -v, and checks the output.
	for _, page := range checkedPages(t, "README.md", "CONTRIBUTING.md") {
		for _, b := range doctest.AllBlocks(t, page) {
			if b.Language == "sh" {
				assert.True(t, validMarker(b, tests, ci), "%s: nothing runs this block, marked %q:\n%s", page, b.Marker, b.Text)
			}
		}
	}
}

// TestDocumentedCommands does not read these pages, so the marker would claim a test that is missing.
func TestPagesBesideCodeHaveNoRunBlocks(t *testing.T) {
	for _, page := range pagesBesideCode {
		for _, b := range doctest.AllBlocks(t, page) {
			assert.NotEqual(t, "run", b.Marker, "%s: nothing runs this block:\n%s", page, b.Text)
		}
	}
}

func TestDocumentedCIScriptsAndStepsExist(t *testing.T) {
	var steps []string
	for _, m := range regexp.MustCompile(`(?m)^\s*(?:\w+_)?step (\S+)`).FindAllStringSubmatch(doctest.Read(t, ".ci/run"), -1) {
		steps = append(steps, m[1])
	}
	command := regexp.MustCompile("(\\.ci/\\w+)((?: \\w[\\w-]*)*)`")
	commands := command.FindAllStringSubmatch(doctest.Read(t, "CONTRIBUTING.md")+doctest.Read(t, ciPage)+
		doctest.Read(t, changingPage), -1)
	require.Greater(t, len(commands), 10)
	for _, m := range commands {
		assert.FileExists(t, doctest.Path(t, m[1]))
		if m[1] == ".ci/run" {
			assert.Subset(t, steps, strings.Fields(m[2]), "the documentation names an unknown step")
		}
	}
}

func validMarker(b doctest.Block, tests, ci string) bool {
	if name, ok := strings.CutPrefix(b.Marker, "covered by "); ok {
		return strings.Contains(tests, "\nfunc "+name+"(")
	}
	if b.Marker == "ci" {
		return regexp.MustCompile(regexp.QuoteMeta(strings.TrimSpace(b.Text)) + `(\n| \|\|| "\$@")`).MatchString(ci)
	}
	return strings.HasPrefix(b.Marker, "manual, ") || (b.Marker != "" && strings.Contains(tests, `"`+b.Marker+`"`))
}

func testSources(t *testing.T) string {
	var all strings.Builder
	for _, path := range filesUnder(t, doctest.Path(t, "."), ".go") {
		if strings.HasSuffix(path, "_test.go") {
			text, err := os.ReadFile(path)
			require.NoError(t, err)
			all.Write(text)
		}
	}
	return all.String()
}

func TestReadmeTranslationHasTheSameCommandsAndLinks(t *testing.T) {
	require.Equal(t, doctest.AllBlocks(t, "README.md"), doctest.AllBlocks(t, "README.pt-BR.md"))
	links := func(page string) []string { return link.FindAllString(doctest.Read(t, page), -1)[1:] }
	require.Equal(t, links("README.md"), links("README.pt-BR.md"), "apart from the link to each other")
}

func TestSourceFilesNamedInDocsExist(t *testing.T) {
	file := regexp.MustCompile("`([a-z0-9_]+/[a-z0-9_/]+\\.(?:go|proto))`")
	for _, page := range checkedPages(t, "CONTRIBUTING.md") {
		for _, m := range file.FindAllStringSubmatch(doctest.Read(t, page), -1) {
			assert.FileExists(t, doctest.Path(t, m[1]), page)
		}
	}
}
