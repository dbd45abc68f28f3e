package lint

import (
	"go/ast"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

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
	for _, page := range []string{architecture, nodeDesign} {
		named := method.FindAllStringSubmatch(doctest.Read(t, page), -1)
		require.Greater(t, len(named), 10, page)
		for _, m := range named {
			if !exist[m[1]] && !strings.HasSuffix(m[1], ".json") {
				t.Errorf("%s names %s, which does not exist", page, m[1])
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

// declarationLink matches a link from a function's name to its source file.
var declarationLink = regexp.MustCompile("\\[`(?:\\w+\\.)?(\\w+)`\\]\\(([^)]+\\.go)\\)")

func TestLinkedFunctionsAreInTheLinkedFiles(t *testing.T) {
	for _, page := range []string{"README.md", "registry/README.md", "docs/concepts/client-registry.md"} {
		links := declarationLink.FindAllStringSubmatch(doctest.Read(t, page), -1)
		require.NotEmpty(t, links, page)
		for _, l := range links {
			declaration := regexp.MustCompile(`(?m)^func (\(.*?\) )?` + l[1] + `\(`)
			if !declaration.MatchString(doctest.Read(t, path.Join(path.Dir(page), l[2]))) {
				t.Errorf("%s links %s to %s, which does not declare it", page, l[1], l[2])
			}
		}
	}
}
