// Command api compares the current exported Go API with the API of every release. It fails if an
// exported name was removed or changed incompatibly.
package main

import (
	"context"
	"errors"
	"fmt"
	"go/types"
	"os"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"

	"github.com/kvonce/kvonce/internal/testkit/released"
)

func main() {
	if err := run(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, "api:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	current, err := load(ctx, ".")
	if err != nil {
		return err
	}
	for _, version := range released.Versions {
		old, err := loadReleased(ctx, version)
		if err != nil {
			return err
		}
		if breaks := breakingChanges(old, current); len(breaks) > 0 {
			return fmt.Errorf("incompatible API changes since %s:\n%s", released.Numbers[version], strings.Join(breaks, "\n"))
		}
		fmt.Printf("%d packages are compatible with %s\n", len(old.Packages), released.Numbers[version])
	}
	return nil
}

func loadReleased(ctx context.Context, version string) (m *apidiff.Module, err error) {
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

// load loads the public packages of the module in dir.
func load(ctx context.Context, dir string) (*apidiff.Module, error) {
	pkgs, err := packages.Load(&packages.Config{Context: ctx, Dir: dir, BuildFlags: []string{"-trimpath"},
		Mode: packages.NeedName | packages.NeedTypes | packages.NeedImports | packages.NeedModule}, "./...")
	if err != nil {
		return nil, err
	}
	m := &apidiff.Module{}
	for _, p := range pkgs {
		if len(p.Errors) > 0 {
			return nil, p.Errors[0]
		}
		m.Path = p.Module.Path
		if p.Name != "main" && importable(strings.TrimPrefix(p.PkgPath, m.Path+"/")) {
			m.Packages = append(m.Packages, p.Types)
		}
	}
	if len(m.Packages) == 0 {
		return nil, fmt.Errorf("no public packages in %s", dir)
	}
	return m, nil
}

// importable reports whether a package is public API. The jepsen packages are not, because they
// exist only to test this module.
func importable(path string) bool {
	elements := strings.Split(path, "/")
	return elements[0] != "jepsen" && !slices.Contains(elements, "internal")
}

// breakingChanges lists the API changes that could break existing programs.
func breakingChanges(old, current *apidiff.Module) (list []string) {
	byPath := map[string]*types.Package{}
	for _, p := range current.Packages {
		byPath[p.Path()] = p
	}
	for _, p := range old.Packages {
		if byPath[p.Path()] == nil {
			list = append(list, p.Path()+": removed")
			continue
		}
		for _, c := range apidiff.Changes(p, byPath[p.Path()]).Changes {
			if !c.Compatible && !allowedGrowth(c.Message) {
				list = append(list, p.Path()+"."+c.Message)
			}
		}
	}
	return list
}

// stubMethod matches the report of a method that was added to a generated gRPC client interface.
// Such an addition is compatible, because only generated code implements these interfaces.
var stubMethod = regexp.MustCompile(`^(KV|Cluster|Peer|Admin)Client\.\w+: added$`)

// allowedGrowth reports whether message describes an increase or addition that is allowed, although
// apidiff considers it incompatible.
func allowedGrowth(message string) bool {
	var from, to int
	for _, format := range []string{
		"Settings: changed from [%d]uint64 to [%d]uint64",
		"FeatureLevel: value changed from %d to %d",
		"MaxCode: value changed from %d to %d", // it is defined as the highest code
	} {
		if _, err := fmt.Sscanf(message, format, &from, &to); err == nil {
			return to > from
		}
	}
	return stubMethod.MatchString(message)
}
