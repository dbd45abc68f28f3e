package planted

import (
	"context"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"path/filepath"
	"strings"

	"golang.org/x/tools/go/packages"
)

// Compile type-checks the packages that the faults modify, together with their tests. If a fault
// changes a declaration, it also checks the loaded packages that depend on them. All other packages
// are loaded once and shared between the faults.
func Compile(ctx context.Context, faults ...*Fault) error {
	root, err := moduleRoot()
	if err != nil {
		return err
	}
	var dirs []string
	for _, f := range faults {
		for _, dir := range f.Packages() {
			dirs = append(dirs, "./"+dir)
		}
	}
	loaded, err := packages.Load(&packages.Config{
		Context: ctx, Dir: root, ParseFile: parseDeclarations, Tests: true, BuildFlags: []string{"-tags=faults"},
		Mode: packages.NeedName | packages.NeedCompiledGoFiles | packages.NeedImports | packages.NeedDeps | packages.NeedTypes | packages.NeedTypesSizes,
	}, dirs...)
	if err != nil {
		return err
	}
	var all error
	for _, f := range faults {
		if err := f.compile(root, loaded); err != nil {
			all = errors.Join(all, fmt.Errorf("planted fault %s does not compile: %w", f.Name, err))
		}
	}
	return all
}

// parseDeclarations parses a file without the bodies of its functions, which importers do not need.
// The loader then reports errors such as unused imports, but still determines all types.
func parseDeclarations(fset *token.FileSet, name string, text []byte) (*ast.File, error) {
	file, err := parser.ParseFile(fset, name, text, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	for _, d := range file.Decls {
		if function, ok := d.(*ast.FuncDecl); ok {
			function.Body = nil
		}
	}
	return file, nil
}

func (f *Fault) compile(root string, loaded []*packages.Package) error {
	changed, err := f.changed(root)
	if err != nil {
		return err
	}
	c := &compiler{texts: map[string]map[string]string{}, checked: map[*packages.Package]*types.Package{}}
	for file, text := range changed {
		dir, name := filepath.Split(filepath.Join(root, file))
		if c.texts[dir] == nil {
			c.texts[dir] = map[string]string{}
		}
		c.texts[dir][name] = text
	}
	var all error
	packages.Visit(loaded, nil, func(p *packages.Package) { all = errors.Join(all, c.check(p)) })
	return all
}

// compiler type-checks packages with the contents of some files replaced. Packages must be checked
// in dependency order.
type compiler struct {
	texts   map[string]map[string]string         // replacement contents, by directory and file name
	checked map[*packages.Package]*types.Package // the packages whose importers must be checked too
}

// check type-checks p if the fault modifies p or the declarations of one of its imports. Other
// packages are skipped.
func (c *compiler) check(p *packages.Package) error {
	if !strings.HasPrefix(p.PkgPath, module) || strings.HasSuffix(p.PkgPath, ".test") || len(p.CompiledGoFiles) == 0 {
		return nil
	}
	dir, _ := filepath.Split(p.CompiledGoFiles[0])
	texts := c.texts[dir]
	if strings.HasSuffix(p.Name, "_test") {
		texts = nil // an external test package shares the directory, but not the modified files
	}
	importsChanged := false
	for _, i := range p.Imports {
		importsChanged = importsChanged || c.checked[i] != nil
	}
	if !importsChanged && texts == nil {
		return nil
	}
	fset := token.NewFileSet()
	files, err := parseFiles(fset, p, dir, texts)
	if err != nil {
		return err
	}
	config := types.Config{Importer: importer{p, c.checked}, Sizes: p.TypesSizes}
	checked, err := config.Check(p.PkgPath, fset, files, nil)
	if importsChanged || !maps.Equal(declarations(checked), declarations(p.Types)) {
		c.checked[p] = checked
	}
	return err
}

// declarations returns the set of a package's declarations, including methods and constant values.
func declarations(p *types.Package) map[string]bool {
	all := map[string]bool{}
	for _, name := range p.Scope().Names() {
		object := p.Scope().Lookup(name)
		all[object.String()] = true
		if constant, ok := object.(*types.Const); ok {
			all[name+" = "+constant.Val().ExactString()] = true
		}
		if named, ok := object.Type().(*types.Named); ok {
			for method := range named.Methods() {
				all[method.String()] = true
			}
		}
	}
	return all
}

// parseFiles parses the files of p, with the given replacements for files in dir.
func parseFiles(fset *token.FileSet, p *packages.Package, dir string, changed map[string]string) (files []*ast.File, err error) {
	texts := map[string]any{}
	for _, path := range p.CompiledGoFiles {
		texts[path] = nil // nil makes the parser read the file from disk
	}
	for name, text := range changed {
		texts[dir+name] = text
	}
	for path, text := range texts {
		file, err := parser.ParseFile(fset, path, text, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		files = append(files, file)
	}
	return files, nil
}

// importer resolves the imports of one package, preferring packages that were rechecked with the
// fault.
type importer struct {
	pkg     *packages.Package
	checked map[*packages.Package]*types.Package
}

func (i importer) Import(path string) (*types.Package, error) {
	if path == "unsafe" {
		return types.Unsafe, nil
	}
	p := i.pkg.Imports[path]
	packages.Visit([]*packages.Package{i.pkg}, func(dependency *packages.Package) bool {
		if p == nil { // a fault may import an indirect dependency
			p = dependency.Imports[path]
		}
		return p == nil
	}, nil)
	if p == nil {
		return nil, fmt.Errorf("%s is not a dependency of %s without the fault", path, i.pkg.PkgPath)
	}
	if checked := i.checked[p]; checked != nil {
		return checked, nil
	}
	return p.Types, nil
}
