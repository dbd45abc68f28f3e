package planted

import (
	"context"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"strings"

	"golang.org/x/tools/go/packages"
)

// Compile checks the types of what the faults change, with the tests beside it and the packages between them. The rest is loaded
// once for all faults.
func Compile(ctx context.Context, faults ...*Fault) error {
	root, err := source()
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
		Context: ctx, Dir: root, Tests: true, BuildFlags: []string{"-tags=faults"},
		Mode: packages.NeedName | packages.NeedCompiledGoFiles | packages.NeedImports | packages.NeedDeps | packages.NeedTypes | packages.NeedTypesSizes,
	}, dirs...)
	if err != nil {
		return err
	}
	var all error
	for _, f := range faults {
		if err := f.compile(root, loaded); err != nil {
			all = errors.Join(all, fmt.Errorf("planted fault %s doesn't compile: %w", f.Name, err))
		}
	}
	return all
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

// compiler checks packages with other texts in some files, each after what it imports.
type compiler struct {
	texts   map[string]map[string]string // by folder and name
	checked map[*packages.Package]*types.Package
}

// check leaves a package alone that neither is changed nor imports one that is.
func (c *compiler) check(p *packages.Package) error {
	if !strings.HasPrefix(p.PkgPath, module) || strings.HasSuffix(p.PkgPath, ".test") || len(p.CompiledGoFiles) == 0 {
		return nil
	}
	dir, _ := filepath.Split(p.CompiledGoFiles[0])
	touched := c.texts[dir] != nil
	for _, i := range p.Imports {
		touched = touched || c.checked[i] != nil
	}
	if !touched {
		return nil
	}
	fset := token.NewFileSet()
	files, err := c.parse(fset, p, dir)
	if err != nil {
		return err
	}
	config := types.Config{Importer: importer{p, c.checked}, Sizes: p.TypesSizes}
	c.checked[p], err = config.Check(p.PkgPath, fset, files, nil)
	return err
}

func (c *compiler) parse(fset *token.FileSet, p *packages.Package, dir string) (files []*ast.File, err error) {
	texts := map[string]any{}
	for _, path := range p.CompiledGoFiles {
		texts[path] = nil // as it is on disk
	}
	if !strings.HasSuffix(p.Name, "_test") { // tests of the exported names alone lie in the same folder
		for name, text := range c.texts[dir] {
			texts[dir+name] = text
		}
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

// importer gives a package what it imports, by path.
type importer struct {
	into    *packages.Package
	checked map[*packages.Package]*types.Package
}

func (i importer) Import(path string) (*types.Package, error) {
	if path == "unsafe" {
		return types.Unsafe, nil
	}
	p := i.into.Imports[path]
	packages.Visit([]*packages.Package{i.into}, func(dependency *packages.Package) bool {
		if p == nil { // a fault may import an indirect dependency
			p = dependency.Imports[path]
		}
		return p == nil
	}, nil)
	if p == nil {
		return nil, fmt.Errorf("%s isn't among what %s depends on without the fault", path, i.into.PkgPath)
	}
	if checked := i.checked[p]; checked != nil {
		return checked, nil
	}
	return p.Types, nil
}
