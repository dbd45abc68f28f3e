package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// workingTree can be passed instead of a commit to select the checked-out source.
const workingTree = ""

// source returns a directory with the source of a commit.
func (b *benchmark) source(ctx context.Context, commit string) (string, error) {
	if commit == workingTree {
		return "..", nil // go run -C bench runs the command in the bench directory
	}
	dir, err := os.MkdirTemp(b.workDir, "source-")
	if err != nil {
		return "", err
	}
	if err := released.Source(ctx, commit, dir); err != nil {
		return "", fmt.Errorf("commit %s: %w", commit, err)
	}
	return dir, nil
}

// buildNode builds kvnode with the usual build cache and returns the path of the binary.
func (b *benchmark) buildNode(ctx context.Context, commit string) (string, error) {
	log.Printf("building kvnode of %s", cmp.Or(commit, "the working tree"))
	source, err := b.source(ctx, commit)
	if err != nil {
		return "", err
	}
	dir, err := os.MkdirTemp(b.workDir, "bin-")
	if err != nil {
		return "", err
	}
	binary := filepath.Join(dir, "kvnode")
	_, err = goBuild(ctx, source, binary)
	return binary, err
}

// goBuild builds kvnode in the same way as a release, and returns the CPU time that the whole
// toolchain used, in seconds.
func goBuild(ctx context.Context, source, binary string, env ...string) (float64, error) {
	env = append([]string{"CGO_ENABLED=0"}, env...)
	cpu, err := harness.GoBuild(ctx, source, env, "-trimpath", "-o", binary, "./cmd/kvnode")
	return cpu.Seconds(), err
}

func (b *benchmark) measureBuild(ctx context.Context) error {
	// This first build downloads the modules, so that the download is not measured.
	if _, err := b.buildNode(ctx, b.base); err != nil {
		return err
	}
	current, err := b.coldBuild(ctx, workingTree)
	if err != nil {
		return err
	}
	base, err := b.coldBuild(ctx, b.base)
	if err != nil {
		return err
	}
	b.report.compare("Cold build of kvnode (CPU-seconds)", single(current), b.base, single(base))
	return nil
}

func (b *benchmark) coldBuild(ctx context.Context, commit string) (cpu float64, err error) {
	log.Printf("build: compiling %s with an empty build cache", cmp.Or(commit, "the working tree"))
	source, err := b.source(ctx, commit)
	if err != nil {
		return 0, err
	}
	dir, err := os.MkdirTemp(b.workDir, "cold-")
	if err != nil {
		return 0, err
	}
	cpu, err = goBuild(ctx, source, filepath.Join(dir, "kvnode"), "GOCACHE="+filepath.Join(dir, "cache"), "GOCACHEPROG=")
	return cpu, errors.Join(err, os.RemoveAll(dir))
}
