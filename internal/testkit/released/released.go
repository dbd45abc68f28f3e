// Package released extracts released versions of kvonce from Git history for compatibility tests.
package released

import (
	"archive/zip"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// Versions lists the released commits, oldest first. Every later version must stay compatible with
// programs written for them and with the data that they wrote.
var Versions = []string{V010, V020}

// The commits of releases 0.1.0 and 0.2.0.
const (
	V010 = "33c85a4ea18947c337944dff8638c568ac7a1340"
	V020 = "5007505b6215aecf203d02640576d1edf722d266"
)

// Levels maps each of Versions to the highest feature level that it supports.
var Levels = map[string]uint32{V010: 1, V020: 2}

// ErrNoHistory means that a released commit is unavailable, as in a shallow clone or a source
// archive.
var ErrNoHistory = errors.New("released versions need the Git history: clone the repository, or run 'git fetch --unshallow'")

// Programs holds the paths of one version's binaries.
type Programs struct{ Node, Client string }

// Build builds a version's kvnode and kvclient into dir, with the given go build flags, such as
// -tags. The working directory must be inside a clone of the repository.
func Build(ctx context.Context, version, dir string, flags ...string) (p Programs, err error) {
	if dir, err = filepath.Abs(dir); err != nil {
		return Programs{}, err
	}
	source, err := os.MkdirTemp("", "kvonce-released-")
	if err != nil {
		return Programs{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(source)) }()
	if err := Source(ctx, version, source); err != nil {
		return Programs{}, err
	}
	p = Programs{Node: filepath.Join(dir, "kvnode"), Client: filepath.Join(dir, "kvclient")}
	// With -trimpath, the build cache is reused even though the source directory differs each time.
	args := append([]string{"build", "-C", source, "-trimpath", "-o", dir + string(filepath.Separator)}, flags...)
	_, err = run(ctx, "go", append(args, "./cmd/kvnode", "./cmd/kvclient")...)
	return p, err
}

// Source extracts a version's source code into the empty directory dir.
func Source(ctx context.Context, version, dir string) (err error) {
	top, err := run(ctx, "git", "rev-parse", "--show-toplevel")
	if err != nil {
		return fmt.Errorf("%w (%w)", ErrNoHistory, err)
	}
	if _, err := run(ctx, "git", "cat-file", "-e", version+"^{commit}"); err != nil {
		return fmt.Errorf("%w (%w)", ErrNoHistory, err)
	}
	archive := filepath.Join(dir, "source.zip")
	if _, err := run(ctx, "git", "-C", top, "archive", "--format=zip", "-o", archive, version); err != nil {
		return err
	}
	z, err := zip.OpenReader(archive)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, z.Close(), os.Remove(archive)) }()
	return os.CopyFS(dir, z)
}

// run runs a command and returns its standard output. On failure, the error includes its standard
// error.
func run(ctx context.Context, name string, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, name, args...).Output()
	var exitErr *exec.ExitError
	if errors.As(err, &exitErr) {
		err = fmt.Errorf("%w: %s", err, strings.TrimSpace(string(exitErr.Stderr)))
	}
	if err != nil {
		return "", fmt.Errorf("%s %s: %w", name, args[0], err)
	}
	return strings.TrimSpace(string(out)), nil
}
