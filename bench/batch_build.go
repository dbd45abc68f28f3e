package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// tree is a version of kvonce: its node, and the driver program with its client library.
type tree struct {
	name, node, driver string
	level              uint32
	flags              []string // added to each node's
}

// with returns the same programs under another name, with space-separated flags for the nodes.
func (t tree) with(name, flags string) tree {
	t.name, t.flags = name, strings.Fields(flags)
	return t
}

// withCluster calls f with a new cluster of the tree, once that has reached the tree's feature level.
func (t tree) withCluster(ctx context.Context, dir string, firstPort int, f func(*cluster) error) error {
	return withCluster(systems[0].withFlags(t.flags...), t.node, dir, firstPort, func(c *cluster) error {
		if err := c.awaitLevel(ctx, t.level); err != nil {
			return c.withLog(err)
		}
		return f(c)
	})
}

// buildTrees builds the working tree and the last release.
func buildTrees(ctx context.Context, dir string) (trees [2]tree, err error) {
	trees[0] = tree{name: "current", level: fsm.FeatureLevel}
	trees[1] = tree{name: released.Numbers[released.Latest], level: released.Levels[released.Latest]}
	source := filepath.Join(dir, "source")
	if err := extractBaseline(ctx, source); err != nil {
		return trees, err
	}
	if err := trees[0].build(ctx, dir, ".."); err != nil {
		return trees, err
	}
	err = trees[1].build(ctx, dir, source, "-tags=lastrelease")
	return trees, err
}

// extractBaseline replaces the release's benchmarks with today's driver. Without a go.mod of its
// own, the driver is part of the release's module, and gets that module's dependencies.
func extractBaseline(ctx context.Context, source string) error {
	if err := os.Mkdir(source, 0o700); err != nil {
		return err
	}
	if err := released.Source(ctx, released.Latest, source); err != nil {
		return err
	}
	if err := os.RemoveAll(filepath.Join(source, "bench")); err != nil {
		return err
	}
	return os.CopyFS(filepath.Join(source, "bench", "internal"), os.DirFS("internal"))
}

func (t *tree) build(ctx context.Context, dir, source string, flags ...string) error {
	logf("building the node and the client: %s", t.name)
	t.node, t.driver = filepath.Join(dir, "kvnode-"+t.name), filepath.Join(dir, "driver-"+t.name)
	for path, pkg := range map[string]string{t.node: "cmd/kvnode", t.driver: "bench/internal/driver"} {
		env := []string{"CGO_ENABLED=0"}
		args := append([]string{"-trimpath", "-o", path}, flags...)
		if _, err := harness.GoBuild(ctx, filepath.Join(source, pkg), env, args...); err != nil {
			return err
		}
	}
	return nil
}
