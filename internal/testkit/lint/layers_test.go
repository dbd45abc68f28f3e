package lint

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

// layer matches a row of the package table. A row names one or two packages.
var layer = regexp.MustCompile("(?m)^\\| `([a-z/]+?)/?`(?:, `([a-z/]+?)/?`)? \\|")

func TestImportsFollowDocumentedLayerOrder(t *testing.T) {
	table := doctest.Paragraph(t, architecture, "layers")
	layerIndex := map[string]int{}
	for i, row := range layer.FindAllStringSubmatch(table, -1) {
		layerIndex[module+row[1]], layerIndex[module+row[2]] = i, i
	}
	require.Greater(t, len(layerIndex), 10)
	for _, p := range load(t) {
		for path := range p.Imports {
			from, known := layerIndex[p.PkgPath]
			if to, ours := layerIndex[path]; known && ours && to <= from {
				t.Errorf("%s imports %s, which is not in a lower layer", p.PkgPath, path)
			}
		}
	}
}

// groupOf returns the directory of internal/ that holds a package, or "" if it is elsewhere.
func groupOf(path string) string {
	rest, internal := strings.CutPrefix(path, module+"internal/")
	if !internal {
		return ""
	}
	name, _, _ := strings.Cut(rest, "/")
	return "internal/" + name
}

// The check includes indirect imports, so that a public package cannot hide one.
func TestInternalDirectoriesFollowDocumentedOrder(t *testing.T) {
	var groups []string
	for _, row := range layer.FindAllStringSubmatch(doctest.Paragraph(t, internalDesign, "groups"), -1) {
		groups = append(groups, row[1])
	}
	imports, found := importGraph(t), map[string]bool{}
	for path := range imports {
		group := groupOf(path)
		if group == "" {
			continue
		}
		found[group] = true
		for _, dependency := range dependencies(imports, path) {
			if to := slices.Index(groups, groupOf(dependency)); to >= 0 && to < slices.Index(groups, group) {
				t.Errorf("%s depends on %s, whose directory comes earlier in %s", path, dependency, internalDesign)
			}
		}
	}
	require.ElementsMatch(t, groups, slices.Collect(maps.Keys(found)), "%s lists other directories", internalDesign)
}

func TestProgramsAndLibrariesDoNotImportTestFixtures(t *testing.T) {
	shipped := regexp.MustCompile("^" + module + `((cmd|client|broker|transport)(/\w+)?|fsm(/inbox)?|registry|kvoncetest)$`)
	imports := importGraph(t)
	for path := range imports {
		for _, dependency := range dependencies(imports, path) {
			if shipped.MatchString(path) && groupOf(dependency) == "internal/testkit" {
				t.Errorf("%s depends on %s", path, dependency)
			}
		}
	}
}

func TestClientLibrariesDoNotLinkTheServer(t *testing.T) {
	imports := importGraph(t)
	for _, library := range []string{"client", "client/clienttest", "client/idempotent"} {
		require.Contains(t, imports, module+library)
		for _, dependency := range dependencies(imports, module+library) {
			require.NotRegexp(t, "/internal/(server|replica)|/hashicorp/", dependency, library)
		}
	}
}

// importGraph maps each package of the module to its imports, without those of its tests.
func importGraph(t *testing.T) map[string][]string {
	imports := map[string][]string{}
	for _, p := range load(t) {
		imports[p.PkgPath] = slices.Collect(maps.Keys(p.Imports))
	}
	return imports
}

// dependencies returns a package and everything that it imports, directly or indirectly.
func dependencies(imports map[string][]string, path string) []string {
	all := []string{path}
	for i := 0; i < len(all); i++ {
		for _, next := range imports[all[i]] {
			if !slices.Contains(all, next) {
				all = append(all, next)
			}
		}
	}
	return all
}

// Sessions, pools and watches share a package with the driver, so the compiler cannot enforce this.
func TestOnlyTheDriverTakesTheEnginesMutex(t *testing.T) {
	files, err := filepath.Glob(root + "/client/internal/engine/*.go")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	throughAField := regexp.MustCompile(`\.driver\.(mu\.|engine\.)`)
	for _, file := range files {
		source, err := os.ReadFile(file)
		require.NoError(t, err)
		require.Empty(t, throughAField.FindString(string(source)), "%s must call a method of Driver instead", file)
	}
}
