package lint

import (
	"go/ast"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

const architecture = "docs/internals/architecture.md"

// method matches a method name, or a file name, in backticks.
var method = regexp.MustCompile("`([A-Za-z]+\\.[A-Za-z]+)`")

func TestFunctionsInArchitectureDocExist(t *testing.T) {
	require.NotEmpty(t, method.FindString(doctest.Paragraph(t, architecture, "write-path")))
	exist := map[string]bool{}
	for _, p := range load(t) {
		for _, f := range p.Syntax {
			for _, d := range f.Decls {
				if f, ok := d.(*ast.FuncDecl); ok && f.Recv != nil {
					exist[receiver(f.Recv.List[0].Type)+"."+f.Name.Name] = true
				}
			}
		}
	}
	named := method.FindAllStringSubmatch(doctest.Read(t, architecture), -1)
	require.Greater(t, len(named), 10)
	for _, m := range named {
		if !exist[m[1]] && !strings.HasSuffix(m[1], ".json") {
			t.Errorf("%s names %s, which does not exist", architecture, m[1])
		}
	}
}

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

// receiver returns the type name of a method receiver.
func receiver(e ast.Expr) string {
	if p, ok := e.(*ast.StarExpr); ok {
		e = p.X
	}
	if id, ok := e.(*ast.Ident); ok {
		return id.Name
	}
	return ""
}
