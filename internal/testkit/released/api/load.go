package main

import (
	"context"
	"errors"
	"fmt"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/tools/go/gcexportdata"
	"golang.org/x/tools/go/packages"

	"github.com/kvonce/kvonce/internal/testkit/released"
)

// module holds the public packages of one version, by import path.
type module struct {
	packages map[string]*types.Package
	exports  exportFiles
}

// exportFiles maps import paths to the compiler's export data, which is in the build cache.
type exportFiles map[string]string

func loadReleased(ctx context.Context, version string) (m *module, err error) {
	dir, err := os.MkdirTemp("", "kvonce-released-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := released.Source(ctx, version, dir); err != nil {
		return nil, err
	}
	return load(ctx, dir)
}

// libraryModules are the directories of the modules that users import.
var libraryModules = []string{".", "client/kvgin"}

// load loads the public packages of the source tree in dir.
func load(ctx context.Context, dir string) (*module, error) {
	exports := exportFiles{}
	for _, library := range libraryModules {
		root := filepath.Join(dir, library)
		if _, err := os.Stat(root); errors.Is(err, os.ErrNotExist) {
			continue // An earlier release does not have it.
		}
		if err := exports.addModule(ctx, root); err != nil {
			return nil, err
		}
	}
	if len(exports) == 0 {
		return nil, fmt.Errorf("no public packages in %s", dir)
	}
	return exports.read(map[string]*types.Package{})
}

func (e exportFiles) addModule(ctx context.Context, dir string) error {
	pkgs, err := packages.Load(&packages.Config{Context: ctx, Dir: dir, BuildFlags: []string{"-trimpath"},
		Mode: packages.NeedName | packages.NeedExportFile | packages.NeedModule}, "./...")
	if err != nil {
		return err
	}
	for _, p := range pkgs {
		if len(p.Errors) > 0 {
			return p.Errors[0]
		}
		if p.Name != "main" && importable(strings.TrimPrefix(p.PkgPath, p.Module.Path+"/")) {
			e[p.PkgPath] = p.ExportFile
		}
	}
	return nil
}

// importable reports whether a package is public API. Those in jepsen and tests are not, because they
// exist only to test this module.
func importable(path string) bool {
	elements := strings.Split(path, "/")
	return elements[0] != "jepsen" && elements[0] != "tests" && !slices.Contains(elements, "internal")
}

// read decodes the packages. A name that a package in imports already declares keeps its meaning.
func (e exportFiles) read(imports map[string]*types.Package) (m *module, err error) {
	m = &module{packages: map[string]*types.Package{}, exports: e}
	positions := token.NewFileSet()
	for path, file := range e {
		if m.packages[path], err = readPackage(file, positions, imports, path); err != nil {
			return nil, fmt.Errorf("read the export data of %s: %w", path, err)
		}
	}
	return m, nil
}

func readPackage(
	file string, positions *token.FileSet, imports map[string]*types.Package, path string,
) (*types.Package, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	//lint:ignore SA1019 Before Go 1.28, the export data is in an archive that only NewReader opens.
	r, err := gcexportdata.NewReader(f)
	if err != nil {
		return nil, err
	}
	return gcexportdata.Read(r, positions, imports, path)
}
