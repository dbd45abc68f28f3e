package lint

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

var (
	link    = regexp.MustCompile(`\]\(([^)#\s]*)(?:#([^)\s]*))?\)`)
	heading = regexp.MustCompile(`(?m)^#+ (.*)$`)
	dropped = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
)

// Every Markdown link to another file or to a heading has an existing target.
func TestMarkdownLinksResolve(t *testing.T) {
	t.Parallel()
	followed := 0
	for _, page := range append(markdownFiles(t, "../../.."), doctest.Path(t, ciPage)) {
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
			_, err := os.Stat(target)
			if assert.NoError(t, err, "%s links to it", page) && l[2] != "" {
				assert.Contains(t, anchors(t, target), l[2], "%s links to that heading of %s", page, target)
			}
			followed++
		}
	}
	require.Greater(t, followed, 50)
}

// Released programs, alerts and deployment files name these pages, so they cannot move.
func TestPagesNamedByReleasesExist(t *testing.T) {
	for _, page := range []string{
		"concepts/message-keys", "operations/backup", "operations/capacity", "operations/containers",
		"operations/incidents", "operations/install", "operations/monitoring", "operations/network", "operations/recovery",
		"operations/troubleshooting", "reference/errors", "sql/growth",
	} {
		assert.FileExists(t, doctest.Path(t, "docs/"+page+".md"))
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

// markdownFiles lists the Markdown files under root. It skips hidden directories and local cluster
// data.
func markdownFiles(t *testing.T, root string) (pages []string) {
	require.NoError(t, filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && path != root && isLocalDirectory(d.Name()):
			return fs.SkipDir
		case filepath.Ext(path) == ".md":
			pages = append(pages, path)
		}
		return nil
	}))
	return pages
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
