package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestVersionIsTheSameEverywhere(t *testing.T) {
	require.Regexp(t, `^\d+\.\d+\.\d+(-dev)?$`, Version())
	release := strings.TrimSuffix(Version(), "-dev")
	const npmPackage = `"name": "kvonce",\s+"version": "(.*)"`
	const mavenArtifact = `<artifactId>kvonce[\w-]*</artifactId>\s+<version>(\d.*)</version>`
	for _, place := range []struct{ file, pattern, want string }{
		{"CHANGELOG.md", `\A# Changelog\s+## (.*)`, Version()},
		{".goreleaser.yaml", `version_template: "(.*?)\.\{\{`, release + "-dev"},
		{"deploy/Dockerfile", `image\.version="(.*)"`, Version()},
		{"sdk/python/src/kvonce/__init__.py", `__version__ = "(.*)"`, strings.Replace(Version(), "-dev", ".dev0", 1)},
		{"sdk/typescript/src/version.ts", `VERSION = "(.*)"`, Version()},
		{"sdk/typescript/package.json", npmPackage, Version()},
		{"sdk/typescript/package-lock.json", npmPackage, Version()},
		{"examples/webhooks/express/package-lock.json", npmPackage, Version()},
		{"docs/sql/spring.md", mavenArtifact, Version()},
		{"examples/spring/pom.xml", mavenArtifact, Version()},
		{"sdk/java/spring-boot-comparison/pom.xml", mavenArtifact, Version()},
		{"sdk/java/spring-boot-starter/pom.xml", mavenArtifact, Version()},
		{"sdk/java/spring-boot-suite/pom.xml", mavenArtifact, Version()},
		{"sdk/java/spring-boot-testing/pom.xml", mavenArtifact, Version()},
	} {
		text, err := os.ReadFile(filepath.Join("../..", place.file))
		require.NoError(t, err)
		matches := regexp.MustCompile(place.pattern).FindAllStringSubmatch(string(text), -1)
		assert.NotEmpty(t, matches, "%s has no version", place.file)
		for _, match := range matches {
			assert.Equal(t, place.want, strings.TrimSpace(match[1]), place.file)
		}
	}
}
