//go:build linux

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/kvonce/kvonce/jepsen/planted"
)

// plantedVariable names the planted fault that the running harness was built with.
const plantedVariable = "KVONCE_JEPSEN_PLANTED"

// plantInHarness rebuilds this command with the planted fault and replaces the process with the
// result, if the fault is in the Go client. The workloads use the client in this process, so
// building only kvnode with such a fault would test nothing.
func (o *options) plantInHarness(ctx context.Context, overlay string) error {
	faults, err := planted.Faults(o.planted)
	if err != nil || os.Getenv(plantedVariable) == o.planted || !slices.ContainsFunc(faults[0].Packages(), inClient) {
		return err
	}
	path := filepath.Join(o.out, o.planted, "jepsen") // removed together with the overlay
	cmd := exec.CommandContext(ctx, "go", "build", "-ldflags=-w", "-o", path, overlay, module+"/jepsen/cmd/jepsen")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build: %w: %s", err, out)
	}
	args := append([]string{path, "--out", o.out}, os.Args[1:]...)
	return syscall.Exec(path, args, append(os.Environ(), plantedVariable+"="+o.planted))
}

func inClient(dir string) bool { return dir == "client" || strings.HasPrefix(dir, "client/") }
