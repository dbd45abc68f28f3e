// Package harness holds what the benchmarks share: load generation, builds and temporary
// directories.
package harness

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"
)

// DirUsage describes the flag that selects the parent argument of [InTempDir].
const DirUsage = "parent of the temporary data directories; use a disk, not tmpfs"

// Interruptible returns a context that SIGINT and SIGTERM cancel, so that an interrupted benchmark
// still stops its servers and removes its data.
func Interruptible() (context.Context, context.CancelFunc) {
	return signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
}

// InTempDir calls f with the absolute path of a new directory in parent, and then removes that
// directory.
func InTempDir(parent, prefix string, f func(dir string) error) (err error) {
	dir, err := filepath.Abs(parent)
	if err != nil {
		return err
	}
	if dir, err = os.MkdirTemp(dir, prefix); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	return f(dir)
}

// GoBuild runs go build in a module's directory, with additional environment variables. It returns
// the CPU time that the whole toolchain used.
func GoBuild(ctx context.Context, module string, env []string, args ...string) (time.Duration, error) {
	cmd := exec.CommandContext(ctx, "go", append([]string{"build", "-C", module}, args...)...)
	cmd.Env = append(os.Environ(), env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return 0, fmt.Errorf("%v (must run in the bench directory): %w\n%s", cmd, err, out)
	}
	return cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), nil
}

// Sleep waits for d. If ctx is cancelled first, it returns the cause.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(d):
		return nil
	}
}

// Median returns the median of at least one value.
func Median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}
