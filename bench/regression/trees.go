package regression

import (
	"context"
	"os"
	"path/filepath"
	"strings"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/command"
	"github.com/kvonce/kvonce/bench/internal/program"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// tree is a version of kvonce: its cluster, and the driver program with its client library.
type tree struct {
	name   string
	config cluster.Config
	driver string // the path of the binary
}

// with returns the same programs under another name, with space-separated flags for the nodes.
func (t tree) with(name, flags string) tree {
	t.name = name
	t.config.Flags = strings.Fields(flags)
	return t
}

// buildTrees builds the working tree and the last release.
func buildTrees(ctx context.Context, w *command.Workspace) (current, release tree, err error) {
	source := filepath.Join(w.Dir, "release")
	if err := extractRelease(ctx, source); err != nil {
		return current, release, err
	}
	if current, err = buildTree(ctx, w, "current", program.RootModule, fsm.FeatureLevel); err != nil {
		return current, release, err
	}
	release, err = buildTree(ctx, w, released.Numbers[released.Latest], source, released.Levels[released.Latest])
	return current, release, err
}

// driverSources lists the directories of the driver and of the benchmarks' packages that it imports.
var driverSources = []string{"regression/driver", "internal/harness", "internal/workload"}

// extractRelease replaces the release's benchmarks with today's driver. Without a go.mod of its
// own, the driver is part of the release's module, and gets that module's dependencies.
func extractRelease(ctx context.Context, source string) error {
	if err := os.Mkdir(source, 0o700); err != nil {
		return err
	}
	if err := released.Source(ctx, released.Latest, source); err != nil {
		return err
	}
	bench := filepath.Join(source, "bench")
	if err := os.RemoveAll(bench); err != nil {
		return err
	}
	for _, dir := range driverSources {
		if err := os.CopyFS(filepath.Join(bench, dir), os.DirFS(dir)); err != nil {
			return err
		}
	}
	return nil
}

func buildTree(ctx context.Context, w *command.Workspace, name, source string, level uint32) (tree, error) {
	system := cluster.Kvonce
	system.FeatureLevel = level
	system.Server.Name = "kvnode-" + name
	system.Server.Module = source
	driver := program.Program{Name: "driver-" + name, Module: filepath.Join(source, "bench"), Package: "./regression/driver"}
	err := w.Build(ctx, system.Server, driver)
	return tree{name: name, config: w.ClusterOf(system), driver: driver.Path(w.Bin)}, err
}
