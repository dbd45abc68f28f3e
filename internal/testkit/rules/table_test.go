package main

import (
	"fmt"
	"io/fs"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

// This finds most mistakes long before the last step of CI does. The SDKs' reports do not always
// name a test's file, so a cited name must be unique in its SDK.
func TestTableIsCompleteAndItsTestsExist(t *testing.T) {
	sources := map[string]string{}
	read := func(pattern string) string {
		if sources[pattern] == "" {
			files, err := fs.Glob(os.DirFS(doctest.Path(t, ".")), pattern)
			require.NoError(t, err)
			for _, file := range files {
				sources[pattern] += doctest.Read(t, file)
			}
		}
		return sources[pattern]
	}
	require.NoError(t, eachTest(table, func(c test) error {
		switch c.suite {
		case pythonSuite:
			return declaredOnce(read(c.suite+"/tests/*.py"), "def "+c.name+"(")
		case nodeSuite:
			return declaredOnce(strings.ReplaceAll(read(c.suite+"/test/*.mjs"), "`", `"`), `("`+c.name+`", `)
		case javaSuite:
			dir := c.suite + "/*/src/test/java/io/kvonce/"
			return declaredOnce(read(dir+"*.java")+read(dir+"spring/*.java"), "void "+c.name+"(")
		}
		source, path := read(c.suite+"/*_test.go"), strings.Split(c.name, "/")
		subtests := source + read("broker/internal/conformance/suite.go") + read(sqlSuite+"/relayprocess/program.go")
		for _, name := range path[1:] {
			literal := `"` + strings.ReplaceAll(name, "_", " ") + `"`
			if !strings.Contains(subtests, literal) {
				return fmt.Errorf("has no subtest %s", literal)
			}
		}
		return declaredOnce(source, "func "+path[0]+"(")
	}))
}

func declaredOnce(source, declaration string) error {
	if n := strings.Count(source, declaration); n != 1 {
		return fmt.Errorf("is declared %d times instead of once", n)
	}
	return nil
}
