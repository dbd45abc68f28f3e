package lint

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

const changelog = "CHANGELOG.md"

// versionOrCommit matches whole dotted numbers, so that a part of an IP address is not a version.
var versionOrCommit = regexp.MustCompile(`\b[0-9a-f]{7,40}\b|\d+(?:\.\d+)+`)

// releasesIn returns the numbers and commits of releases that a text contains.
func releasesIn(text string) []string {
	return slices.DeleteFunc(versionOrCommit.FindAllString(text, -1), func(word string) bool {
		return !slices.ContainsFunc(released.Versions, func(commit string) bool {
			return word == released.Numbers[commit] || strings.HasPrefix(commit, word)
		})
	})
}

// The reader has installed this tree, so what differs in a release belongs in the changelog.
func TestManualNamesNoRelease(t *testing.T) {
	for _, page := range checkedPages(t, "README.md", "README.pt-BR.md") {
		assert.Empty(t, releasesIn(doctest.Read(t, page)), "%s names a release; move that to %s", page, changelog)
	}
}

func TestReleasesAreFoundInText(t *testing.T) {
	require.Equal(t, []string{"0.3.0", "0.4.0", "7d1fbb7", released.V040},
		releasesIn("Up to 0.3.0. Use v0.4.0-dev, `7d1fbb7` or "+released.V040))
	require.Empty(t, releasesIn("10.0.1.0, 10.2.0.1:4101, 10.3.0, 0.3.01, 1000000 and deadbeef"))
}

func TestChangelogListsEveryVersion(t *testing.T) {
	current := fmt.Sprintf("## %s\n\nFeature level %d.", cli.Version(), fsm.FeatureLevel)
	assert.Contains(t, doctest.Read(t, changelog), current)
	table := doctest.Paragraph(t, changelog, "releases")
	for _, commit := range released.Versions {
		row := fmt.Sprintf("\\| %s \\| `%.7s\\w*` \\| %d \\|", released.Numbers[commit], commit, released.Levels[commit])
		assert.Regexp(t, row, table)
	}
}

// The full run tests the toolchain that the installation guide selects.
func TestProductionBuildsUseOneToolchain(t *testing.T) {
	toolchain := regexp.MustCompile(`(?:GOTOOLCHAIN=go|FROM golang:)([\d.]+)`)
	want := toolchain.FindStringSubmatch(doctest.Read(t, "docs/operations/install.md"))
	require.NotNil(t, want)
	for _, file := range []string{"README.md", "README.pt-BR.md", "SECURITY.md", changingPage, "deploy/Dockerfile"} {
		found := toolchain.FindAllStringSubmatch(doctest.Read(t, file), -1)
		assert.NotEmpty(t, found, file)
		for _, m := range found {
			assert.Equal(t, want[1], m[1], file)
		}
	}
}
