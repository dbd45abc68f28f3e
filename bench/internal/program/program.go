// Package program builds the Go programs that the benchmarks run. Paths are relative to the bench
// directory, in which "go run -C bench" starts a benchmark.
package program

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
)

// The directories of the working tree's modules.
const (
	RootModule  = ".."
	BenchModule = "."
)

// Program is a main package.
type Program struct {
	Name    string // of the binary
	Module  string // the directory of the module that builds it
	Package string
}

// The servers.
var (
	Kvnode = Program{Name: "kvnode", Module: RootModule, Package: "./cmd/kvnode"}
	Etcd   = Program{Name: "etcd", Module: BenchModule, Package: "go.etcd.io/etcd/server/v3"}
)

// Path returns the path of the binary that [Build] creates in the directory bin.
func (p Program) Path(bin string) string { return filepath.Join(bin, p.Name) }

// Build builds programs into bin, which must be an absolute path. It omits C code, as the releases
// of kvonce and etcd do. It also omits the state of the checkout, so that a binary that is already in
// bin is linked again only if its source has changed.
func Build(ctx context.Context, bin string, programs ...Program) error {
	for _, p := range programs {
		log.Printf("building %s", p.Name)
		cmd := exec.CommandContext(ctx, "go", "build", "-C", p.Module, "-trimpath", "-buildvcs=false",
			"-o", p.Path(bin), p.Package)
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%v (must run in the bench directory): %w\n%s", cmd, err, out)
		}
	}
	return nil
}
