package lint

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

func TestDocumentedFileListsIncludeEverySourceFileOnce(t *testing.T) {
	fileName := regexp.MustCompile("`(\\w+\\.go)`")
	for _, dir := range []string{
		"client", "client/consume", "cmd/kvclient", "internal/replica", "internal/server/service", "internal/server/health",
	} {
		var mapped, present []string
		for _, m := range fileName.FindAllStringSubmatch(doctest.Read(t, dir+"/DESIGN.md"), -1) {
			mapped = append(mapped, m[1])
		}
		entries, err := os.ReadDir(doctest.Path(t, dir))
		require.NoError(t, err)
		for _, e := range entries {
			if strings.HasSuffix(e.Name(), ".go") && !strings.HasSuffix(e.Name(), "_test.go") {
				present = append(present, e.Name())
			}
		}
		require.ElementsMatch(t, present, mapped, "%s/DESIGN.md is out of date", dir)
	}
}

func TestSDKFileMapsIncludeEverySourceFileOnce(t *testing.T) {
	for _, sdk := range []struct{ dir, source, extension string }{
		{"sdk/python", "src/kvonce", ".py"},
		{"sdk/typescript", "src", ".ts"},
		{"sdk/java/client", "src/main/java/io/kvonce", ".java"},
		{"sdk/java/spring-boot-starter", "src/main/java/io/kvonce/spring", ".java"},
	} {
		fileName := regexp.MustCompile("`([\\w/.-]+" + regexp.QuoteMeta(sdk.extension) + ")`")
		var mapped []string
		for _, m := range fileName.FindAllStringSubmatch(doctest.Read(t, sdk.dir+"/DESIGN.md"), -1) {
			mapped = append(mapped, m[1])
		}
		present := slices.DeleteFunc(sourceFiles(t, sdk.dir+"/"+sdk.source, sdk.extension), func(file string) bool {
			return strings.HasSuffix(file, "/__init__.py") // It only marks a subpackage.
		})
		require.ElementsMatch(t, present, mapped, "%s/DESIGN.md is out of date", sdk.dir)
	}
}
