package planted

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
)

// InSDK reports whether a test of the Python, TypeScript or Java SDK catches the fault. Package is
// then the file that has the test.
func (f *Fault) InSDK() bool { return path.Ext(f.Package) != "" }

// SDKTest copies the source tree to a subdirectory of dir and plants the fault there, because only
// Go has overlays. It returns the command that builds the SDK and runs the fault's test, and a
// pattern that matches its output if that test fails.
func (f *Fault) SDKTest(ctx context.Context, dir string) (test *exec.Cmd, failure *regexp.Regexp, err error) {
	file, name := path.Base(f.Package), regexp.QuoteMeta(f.Test)
	var pattern string
	switch path.Ext(file) {
	case ".py":
		test, pattern = exec.CommandContext(ctx, ".ci/sdk", "python", file, f.Test), `FAILED \S+::`+name
	case ".mjs":
		test, pattern = exec.CommandContext(ctx, ".ci/sdk", "typescript", file, name), `not ok \d+ - `+name
	case ".java":
		selector := "-Dtest=" + strings.TrimSuffix(file, ".java") + "#" + f.Test
		test, pattern = exec.CommandContext(ctx, ".ci/spring", selector), `\.`+name+`\b.*<<< FAILURE`
	default:
		return nil, nil, fmt.Errorf("%s is not a test file of an SDK", f.Package)
	}
	test.Dir = filepath.Join(dir, f.Name)
	return test, regexp.MustCompile(pattern), f.plantInCopy(ctx, test.Dir)
}

func (f *Fault) plantInCopy(ctx context.Context, dir string) error {
	root, err := moduleRoot()
	if err != nil {
		return err
	}
	const script = `. .ci/lib.sh && git init --quiet "$0" && archive_source | tar -x -C "$0"`
	copyTree := exec.CommandContext(ctx, "bash", "-o", "pipefail", "-c", script, dir)
	copyTree.Dir = root
	if out, err := copyTree.CombinedOutput(); err != nil {
		return fmt.Errorf("copy the source tree: %w: %s", err, out)
	}
	changed, err := f.changed(root)
	for file, text := range changed {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600))
	}
	return err
}
