package service

import (
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// constantsOf returns the exported constants of a type in this module, keyed by name. It
// reads the source code, so it finds new constants automatically.
func constantsOf[T ~uint8](t *testing.T) map[string]T {
	t.Helper()
	typ := reflect.TypeFor[T]()
	dir := strings.TrimPrefix(typ.PkgPath(), "github.com/kvonce/kvonce/")
	scope := declarations(t, filepath.Join("..", "..", "..", dir))
	all := map[string]T{}
	for _, name := range scope.Names() {
		if c, ok := scope.Lookup(name).(*types.Const); ok && c.Exported() && c.Type() == scope.Lookup(typ.Name()).Type() {
			value, exact := constant.Uint64Val(c.Val())
			require.True(t, exact, name)
			all[name] = T(value)
		}
	}
	require.NotEmpty(t, all, typ)
	return all
}

// declarations type-checks a package without loading its imports, because the constants do not
// depend on them.
func declarations(t *testing.T, dir string) *types.Scope {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "*.go"))
	require.NoError(t, err)
	set := token.NewFileSet()
	var files []*ast.File
	for _, name := range names {
		if !strings.HasSuffix(name, "_test.go") {
			f, err := parser.ParseFile(set, name, nil, parser.SkipObjectResolution)
			require.NoError(t, err)
			files = append(files, f)
		}
	}
	config := types.Config{IgnoreFuncBodies: true, Error: func(error) {}}
	p, _ := config.Check(dir, set, files, nil) // Ignore the error, which reports the missing imports.
	return p.Scope()
}
