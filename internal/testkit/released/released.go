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
	"slices"
	"strings"
)

// Versions lists the commits of the releases, oldest first. The data that any of them wrote must
// open in every later version.
var Versions = []string{V010, V020, V030, V040, V050, V060, V070, V080, V090, V0100, V0110}

// Latest is the last release. The programs that follow its manual must keep working, and its
// clusters must upgrade node by node.
const Latest = V0110

// The commits of the releases.
const (
	V010 = "33c85a4ea18947c337944dff8638c568ac7a1340"
	V020 = "5007505b6215aecf203d02640576d1edf722d266"
	V030 = "7d1fbb7f7185ed02f6f174bc0aba36f97c934dbb"
	V040 = "c771a114bb497aafc72f16f7fb96deed5473881b"
	V050 = "0f080a865b792a0a66ee4af4adf1d6d348649b47"
	V060 = "0110a20c887e0a68ad923e44ff1e01062f903374"
	V070 = "6b3b6c8af0bad62d33c402d451b3939a79830c0f"
	V080 = "62aedaa967b3619fb4ea747a3e3899471c317cca"
	V090 = "3542dc41e6472dc39898a07265761e2134333b9d"

	V0100 = "74e6cfa95e2c0fd87a7aebdf8c25b3b82b17a366"
	V0110 = "cd6e16adb9b35611fb0f164af857bcb6d8a40114"
)

// Levels maps each commit in Versions to the highest feature level that the release supports.
var Levels = map[string]uint32{
	V010: 1, V020: 2, V030: 3, V040: 4, V050: 5, V060: 6, V070: 6, V080: 6, V090: 7, V0100: 7, V0110: 8,
}

// Numbers maps each commit in Versions to the release's version number. The programs of 0.4.0
// report 0.4.0-dev, and earlier ones report no number.
var Numbers = map[string]string{
	V010: "0.1.0", V020: "0.2.0", V030: "0.3.0", V040: "0.4.0", V050: "0.5.0", V060: "0.6.0", V070: "0.7.0",
	V080: "0.8.0", V090: "0.9.0", V0100: "0.10.0", V0110: "0.11.0",
}

// Supporting returns the releases that support a feature level, oldest first.
func Supporting(level uint32) []string {
	return slices.DeleteFunc(slices.Clone(Versions), func(version string) bool { return Levels[version] < level })
}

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
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return Programs{}, err
	}
	for _, path := range []string{p.Node, p.Client} {
		if err := link(ctx, source, path, flags); err != nil {
			return Programs{}, err
		}
	}
	return p, nil
}

// link builds the command that has the same name as the last element of path. It uses "go run" and
// copies the binary, because "go run", unlike "go build", keeps the binary in the build cache for
// other tests. With -trimpath, the cache is reused even though the source directory differs each
// time.
func link(ctx context.Context, source, path string, flags []string) error {
	args := slices.Concat([]string{"run", "-C", source, "-trimpath", "-exec", `sh -c 'cp -f "$0" "$DESTINATION"'`},
		flags, []string{"./cmd/" + filepath.Base(path)})
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Env = append(os.Environ(), "DESTINATION="+path)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build %s: %w: %s", filepath.Base(path), err, out)
	}
	return nil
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
	if _, err := run(ctx, "git", "-C", top, "archive", "--format=zip", "-0", "-o", archive, version); err != nil {
		return err
	}
	z, err := zip.OpenReader(archive)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, z.Close(), os.Remove(archive)) }()
	return os.CopyFS(dir, z)
}

// run runs a command and returns its standard output. If the command fails, the returned error
// includes what the command wrote to standard error.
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
