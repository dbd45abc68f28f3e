package lint

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

var (
	link     = regexp.MustCompile(`\]\(([^)#\s]*)(?:#([^)\s]*))?\)`)
	pagePath = regexp.MustCompile(`\b(docs/[a-z]+/[a-z-]+\.md)(?:#([a-z0-9-]+))?`)
	heading  = regexp.MustCompile(`(?m)^#+ (.*)$`)
	dropped  = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
)

// Every Markdown link to another file or to a heading has an existing target.
func TestMarkdownLinksResolve(t *testing.T) {
	t.Parallel()
	followed := 0
	for _, page := range append(filesUnder(t, "../../..", ".md"), doctest.Path(t, ciPage)) {
		text, err := os.ReadFile(page)
		require.NoError(t, err)
		for _, l := range link.FindAllStringSubmatch(string(text), -1) {
			if strings.Contains(l[1], "://") {
				continue
			}
			target := page
			if l[1] != "" {
				target = filepath.Join(filepath.Dir(page), l[1])
			}
			assertTarget(t, page, target, l[2])
			followed++
		}
	}
	require.Greater(t, followed, 50)
}

// Errors, logs, alerts and comments name pages of the manual by their path from the repository's root.
func TestPagesNamedInSourceExist(t *testing.T) {
	t.Parallel()
	followed := 0
	for _, file := range filesUnder(t, doctest.Path(t, "."), ".go", ".py", ".ts", ".js", ".java", ".sql", ".yaml", ".service") {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, l := range pagePath.FindAllStringSubmatch(string(text), -1) {
			assertTarget(t, file, doctest.Path(t, l[1]), l[2])
			followed++
		}
	}
	require.Greater(t, followed, 50)
}

// assertTarget checks that the target of a link exists, and has the anchor unless that is empty.
func assertTarget(t *testing.T, source, target, anchor string) {
	_, err := os.Stat(target)
	if assert.NoError(t, err, "%s links to it", source) && anchor != "" {
		assert.Contains(t, anchors(t, target), anchor, "%s links to that heading of %s", source, target)
	}
}

func TestReadmeListsEveryPage(t *testing.T) {
	readme := doctest.Read(t, "docs/README.md")
	for _, page := range doctest.Pages(t) {
		target := strings.TrimPrefix(page, "docs/")
		assert.True(t, strings.Contains(readme, "]("+target+")"), "docs/README.md does not link to %s", page)
	}
}

// isLocalDirectory reports whether a directory is hidden, or holds a local cluster or npm packages.
func isLocalDirectory(name string) bool {
	return strings.HasPrefix(name, ".") || strings.HasPrefix(name, "kvonce-") || name == "node_modules"
}

// filesUnder lists the files under root that have one of the extensions. It skips hidden directories
// and local cluster data.
func filesUnder(t *testing.T, root string, extensions ...string) (files []string) {
	require.NoError(t, filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && path != root && isLocalDirectory(d.Name()):
			return fs.SkipDir
		case slices.Contains(extensions, filepath.Ext(path)):
			files = append(files, path)
		}
		return nil
	}))
	return files
}

// anchors returns the anchor names that GitHub generates for the headings of a page.
func anchors(t *testing.T, page string) (names []string) {
	text, err := os.ReadFile(page)
	require.NoError(t, err)
	for _, h := range heading.FindAllStringSubmatch(string(text), -1) {
		names = append(names, strings.ReplaceAll(dropped.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-"))
	}
	return names
}
