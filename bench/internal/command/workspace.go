// Package command holds what every benchmark command has: the common flags, a workspace, and rounds
// in which the measured systems take turns.
package command

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"os"
	"path/filepath"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/program"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

// Workspace holds the directories and ports of one run.
type Workspace struct {
	Parent string // of Dir
	Bin    string // holds the binaries; by default, it is in Dir

	// These fields are valid only during [Workspace.Use].
	Dir       string // temporary
	FirstPort int    // of a block of free ports
}

// NewFlags returns the flags of a command, with those that locate the workspace.
func (w *Workspace) NewFlags(command string) *flag.FlagSet {
	flags := flag.NewFlagSet("bench "+command, flag.ExitOnError)
	flags.StringVar(&w.Parent, "dir", "/var/tmp", "parent of the temporary data directories; use a disk, not tmpfs")
	flags.StringVar(&w.Bin, "bin", "", "keep the programs in this directory, and rebuild only what changed")
	return flags
}

// Use creates the directory and reserves the ports. It calls run, and then releases both.
func (w *Workspace) Use(ctx context.Context, run func(context.Context) error) (err error) {
	lockedPort, releasePorts, err := freeport.Reserve()
	if err != nil {
		return err
	}
	defer releasePorts()
	w.FirstPort = lockedPort + 1
	if w.Parent, err = filepath.Abs(w.Parent); err != nil {
		return err
	}
	if w.Dir, err = os.MkdirTemp(w.Parent, "kvonce-bench-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(w.Dir)) }()
	if w.Bin, err = filepath.Abs(cmp.Or(w.Bin, filepath.Join(w.Dir, "bin"))); err != nil {
		return err
	}
	if err := os.MkdirAll(w.Bin, 0o700); err != nil {
		return err
	}
	return run(ctx)
}

// Build builds programs into the workspace.
func (w *Workspace) Build(ctx context.Context, programs ...program.Program) error {
	return program.Build(ctx, w.Bin, programs...)
}

// ClusterOf returns the default configuration of a system's cluster. To run several clusters at
// once, give each its own slot with [cluster.Config.InSlot].
func (w *Workspace) ClusterOf(system cluster.System) cluster.Config {
	return cluster.Config{System: system, Bin: w.Bin, Dir: filepath.Join(w.Dir, "data"), FirstPort: w.FirstPort}
}
