//go:build unix

package conformance

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// TestCommonJS uses the TypeScript SDK's tarball in a CommonJS project.
func TestCommonJS(t *testing.T) {
	nodeDir := installed(t).nodeDir
	if nodeDir == "" {
		return // .ci/sdk treats a skipped test as a failure
	}
	machine.take(t)
	t.Run("require", func(t *testing.T) { testRequire(t, nodeDir, "--experimental-require-module") })
	t.Run("require without ES modules", func(t *testing.T) { testRequire(t, nodeDir, "--no-experimental-require-module") })
	t.Run("jest", func(t *testing.T) {
		env := postgresEnv(startDatabase(t, sqlserver.StartPostgres))
		commonJSProject(t, nodeDir, env, "jest.cjs").jest("jest.cjs")
	})
	t.Run("jest in ESM mode", func(t *testing.T) {
		env := []string{"NODE_OPTIONS=--experimental-vm-modules"}
		commonJSProject(t, nodeDir, env, "jest.mjs").jest("jest.mjs")
	})
	t.Run("nestjs", func(t *testing.T) { testNestJS(t, nodeDir) })
	t.Run("types", func(t *testing.T) { testCommonJSTypes(t, nodeDir) })
}

// commonJSProject creates a project that can load the packages of .ci/commonjs, with copies of the
// named test files.
func commonJSProject(t *testing.T, nodeDir string, env []string, files ...string) project {
	p := nodeProject(t, filepath.Join(nodeDir, "commonjs"), env)
	p.write("package.json", `{"type": "commonjs"}`)
	for _, name := range files {
		p.write(name, doctest.Read(t, "sdk/typescript/test/commonjs/"+name))
	}
	return p
}

func testRequire(t *testing.T, nodeDir, flag string) {
	commonJSProject(t, nodeDir, []string{"NODE_OPTIONS=" + flag}, "require.cjs").nodeTest("require.cjs")
}

// jest runs the tests in a file, which must all pass.
func (p project) jest(file string) {
	output := p.run("../node_modules/.bin/jest", "--json", "--no-watchman", "--testTimeout=60000",
		"--cacheDirectory", p.t.TempDir(), "--testRegex", file+"$")
	require.Regexp(p.t, `"numPassedTests":[1-9]`, output)
	require.Contains(p.t, output, `"numPendingTests":0`)
}

func testCommonJSTypes(t *testing.T, nodeDir string) {
	for resolution, arguments := range map[string][]string{
		"node10":   {"--module", "commonjs", "--ignoreDeprecations", "6.0", "types.cts"},
		"bundler":  {"--module", "commonjs", "types.cts"},
		"node16":   {"--module", "node16", "types.cts", "types.mts"},
		"nodenext": {"--module", "nodenext", "types.cts", "types.mts"},
	} {
		t.Run(resolution, func(t *testing.T) {
			p := commonJSProject(t, nodeDir, nil, "types.cts", "types.mts")
			flags := []string{"--moduleResolution", resolution, "--strict", "--declaration", "--skipLibCheck", "--types", "node"}
			p.run(filepath.Join(nodeDir, "node_modules/.bin/tsc"), append(flags, arguments...)...)
		})
	}
}

// testNestJS compiles the example with the options of a NestJS project, and runs it.
func testNestJS(t *testing.T, nodeDir string) {
	env := postgresEnv(startDatabase(t, sqlserver.StartPostgres))
	p := commonJSProject(t, nodeDir, env, "orders.service.ts", "nestjs.cjs")
	p.copyExamples("typescript", "orders.inbox.ts")
	p.write("tsconfig.json", `{"compilerOptions": {"strict": true, "module": "nodenext", "target": "es2023",
		"experimentalDecorators": true, "emitDecoratorMetadata": true, "skipLibCheck": true, "types": ["node"]}}`)
	p.run(filepath.Join(nodeDir, "node_modules/.bin/tsc"))
	p.nodeTest("nestjs.cjs")
}
