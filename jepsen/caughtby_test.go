//go:build linux

package jepsen_test

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/jepsen/planted"
	"github.com/kvonce/kvonce/jepsen/scenario"
)

// testedModules lists the directories of the modules whose tests ".ci/run --all" runs.
var testedModules = []string{".", "bench", "client/kvgin", "tests/sql", "examples"}

// A planted fault stands for a real bug. If only the full run caught it, a commit with that bug
// would pass CI.
func TestPlantedFaultsAreCaughtOnEachCommit(t *testing.T) {
	faults, err := planted.Faults()
	require.NoError(t, err)
	for _, f := range faults {
		assert.NoError(t, checkCaughtBy(f), "planted fault %s", f.Name)
	}
}

func TestCaughtByMustNameSomethingThatRunsOnEachCommit(t *testing.T) {
	const fixture = "jepsen/testdata/caughtby"
	require.NoError(t, checkTestRuns(fixture, "TestSlow"))
	for test, want := range map[string]string{
		"TestMissing":          "has no test",
		"TestBehindABuildTag":  "has no test",
		"TestFullOnly":         "KVONCE_FULL_TESTS",
		"TestFullOnlyInHelper": "KVONCE_FULL_TESTS",
	} {
		assert.ErrorContains(t, checkTestRuns(fixture, test), want, test)
	}
	for _, name := range []string{"missing", "accidents", simulated[0]} {
		assert.ErrorContains(t, checkCaughtBy(&planted.Fault{Scenario: name}), "does not run on each commit", name)
	}
	assert.ErrorContains(t, checkCaughtBy(&planted.Fault{Package: "sdk/typescript", Test: "Test"}), "does not test")
	assert.ErrorContains(t, checkSDKTestRuns("sdk/python/tests/driver.py", "main"), "does not test")
	assert.ErrorContains(t, checkSDKTestRuns("sdk/python/tests/test_consumer.py", "test_missing"), "has no test")
}

// checkCaughtBy returns an error unless the scenario or test that catches f runs on each commit.
func checkCaughtBy(f *planted.Fault) error {
	if f.Test == "" {
		if !slices.ContainsFunc(scenariosOnEachCommit(), func(s *scenario.Scenario) bool { return s.Name == f.Scenario }) {
			return fmt.Errorf("the scenario %s does not run on each commit", f.Scenario)
		}
		return nil
	}
	if f.InSDK() {
		return checkSDKTestRuns(f.Package, f.Test)
	}
	if module := moduleOf(f.Package); !slices.Contains(testedModules, module) {
		return fmt.Errorf("CI does not test the module in %s", module)
	}
	return checkTestRuns(f.Package, f.Test)
}

// sdkUnitTests matches the files that .ci/sdk and .ci/spring run. Neither allows a skipped test.
var sdkUnitTests = regexp.MustCompile(
	`^sdk/(python/tests/test_\w+\.py|typescript/test/\w+\.test\.mjs|java/spring-boot-starter/src/test/.*Test\.java)$`)

func checkSDKTestRuns(file, test string) error {
	if !sdkUnitTests.MatchString(file) {
		return fmt.Errorf("CI does not test %s", file)
	}
	text, err := os.ReadFile(filepath.Join("..", file))
	if err == nil && !regexp.MustCompile(`(def |void |\(")`+regexp.QuoteMeta(test)+`[("]`).Match(text) {
		return fmt.Errorf("%s has no test %q", file, test)
	}
	return err
}

// moduleOf returns the directory of the module that contains dir. Both are relative to the root.
func moduleOf(dir string) string {
	for ; dir != "."; dir = path.Dir(dir) {
		if _, err := os.Stat(filepath.Join("..", dir, "go.mod")); err == nil {
			break
		}
	}
	return dir
}

// checkTestRuns returns an error unless the package in dir has the test without any build tags, and
// the test does not ask whether the run is full.
func checkTestRuns(dir, test string) error {
	functions, err := testFunctions(filepath.Join("..", dir))
	if err != nil {
		return err
	}
	if functions[test] == nil {
		return fmt.Errorf("%s has no test %s in its default build", dir, test)
	}
	if needsFullRun(functions, test) {
		return fmt.Errorf("%s in %s depends on KVONCE_FULL_TESTS, which only the full run sets", test, dir)
	}
	return nil
}

// testFunctions returns the functions and methods in a package's test files, by name.
func testFunctions(dir string) (map[string][]*ast.FuncDecl, error) {
	pkg, err := build.ImportDir(dir, 0)
	if err != nil {
		return nil, err
	}
	functions := map[string][]*ast.FuncDecl{}
	for _, name := range slices.Concat(pkg.TestGoFiles, pkg.XTestGoFiles) {
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		for _, declaration := range file.Decls {
			if f, ok := declaration.(*ast.FuncDecl); ok {
				functions[f.Name.Name] = append(functions[f.Name.Name], f)
			}
		}
	}
	return functions, nil
}

// needsFullRun reports whether the named function, or one that it mentions, uses slow.Full or
// slow.FullOnly. It removes the functions that it visits from the map, so that recursion ends.
func needsFullRun(functions map[string][]*ast.FuncDecl, name string) bool {
	declarations := functions[name]
	delete(functions, name)
	for _, f := range declarations {
		for node := range ast.Preorder(f) {
			if id, ok := node.(*ast.Ident); isFullRunCheck(node) || (ok && needsFullRun(functions, id.Name)) {
				return true
			}
		}
	}
	return false
}

func isFullRunCheck(node ast.Node) bool {
	selector, ok := node.(*ast.SelectorExpr)
	if !ok {
		return false
	}
	pkg, ok := selector.X.(*ast.Ident)
	return ok && pkg.Name == "slow" && (selector.Sel.Name == "Full" || selector.Sel.Name == "FullOnly")
}
