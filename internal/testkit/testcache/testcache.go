// Package testcache tells "go test" what a test's subprocesses read, so that it reruns the test
// after a change to those files, and after no other.
//
// The go command tracks the packages that a test imports, and the files of the test's module that
// the test's own process opens or passes to os.Stat. Opening a directory tracks every file in it.
// Passing a directory to os.Stat tracks only that an entry is added, removed or replaced.
package testcache

import (
	"bytes"
	"encoding/json"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// DependsOn invalidates the test's cached result when one of the files changes, or any file under
// one of the directories.
func DependsOn(t testing.TB, paths ...string) {
	t.Helper()
	for _, path := range paths {
		// The walk passes path to os.Lstat, and opens each directory.
		require.NoError(t, filepath.WalkDir(path, func(_ string, d fs.DirEntry, err error) error {
			if err == nil && d.IsDir() && (d.Name() == ".git" || d.Name() == "node_modules") {
				return fs.SkipDir
			}
			return err
		}))
	}
}

// DependsOnBuild invalidates the test's cached result when the source of the named packages or of
// their dependencies changes. The arguments are those of "go list" in dir: build flags, -test to
// include the packages' tests, and then the packages.
func DependsOnBuild(t testing.TB, dir string, args ...string) {
	t.Helper()
	const fields = "-json=Dir,Module,GoFiles,CgoFiles,IgnoredGoFiles,SFiles,CFiles,HFiles,EmbedFiles"
	list := exec.Command("go", slices.Concat([]string{"list", "-C", dir, "-deps", fields}, args)...)
	var diagnostics bytes.Buffer
	list.Stderr = &diagnostics
	out, err := list.Output()
	require.NoError(t, err, "%s", &diagnostics)

	var inputs []string
	for packages := json.NewDecoder(bytes.NewReader(out)); packages.More(); {
		var p listedPackage
		require.NoError(t, packages.Decode(&p))
		inputs = append(inputs, p.inputs()...)
	}
	slices.Sort(inputs)
	for _, input := range slices.Compact(inputs) {
		_, _ = os.Stat(input) // That a file is missing is tracked too.
	}
}

// listedPackage is a package in the output of "go list". The names of its files are relative to
// Dir.
type listedPackage struct {
	Dir    string
	Module *struct { // nil in the standard library
		Main    bool
		Replace *struct{}
		GoMod   string
	}
	GoFiles, CgoFiles, IgnoredGoFiles, SFiles, CFiles, HFiles, EmbedFiles []string
}

// inputs returns the files from which the package is built, and the directories in which a new file
// could join them. A downloaded package has none, because a go.mod file fixes its contents.
func (p listedPackage) inputs() []string {
	isLocal := p.Module != nil && (p.Module.Main || p.Module.Replace != nil)
	if !isLocal {
		return nil
	}
	inputs := []string{p.Module.GoMod, p.Dir}
	for _, name := range slices.Concat(p.GoFiles, p.CgoFiles, p.IgnoredGoFiles, p.SFiles, p.CFiles, p.HFiles, p.EmbedFiles) {
		if !filepath.IsLocal(name) { // a test's generated main file
			continue
		}
		for ; name != "."; name = filepath.Dir(name) {
			inputs = append(inputs, filepath.Join(p.Dir, name))
		}
	}
	return inputs
}

// DependsOnTestBinary returns a flag for another test binary, which is to run in dir and to exit
// before this test ends. This test's cached result then depends on the files that the binary reads.
func DependsOnTestBinary(t testing.TB, dir string) (flag string) {
	t.Helper()
	dir, err := filepath.Abs(dir)
	require.NoError(t, err)
	log := filepath.Join(t.TempDir(), "testlog.txt")
	t.Cleanup(func() {
		if t.Failed() { // The result is not cached, and the log may be missing.
			return
		}
		accesses, err := os.ReadFile(log)
		require.NoError(t, err)
		repeatAccesses(string(accesses), dir)
	})
	return "-test.testlogfile=" + log
}

// repeatAccesses repeats the file accesses of a test log, whose lines are an operation and a name.
func repeatAccesses(log, dir string) {
	for line := range strings.SplitSeq(log, "\n") {
		operation, name, _ := strings.Cut(line, " ")
		if !filepath.IsAbs(name) {
			name = filepath.Join(dir, name)
		}
		switch operation {
		case "chdir":
			dir = name
		case "stat":
			_, _ = os.Stat(name)
		case "open":
			// For a file, os.Stat tracks as much, and cannot block as opening a pipe would.
			if info, err := os.Stat(name); err == nil && info.IsDir() {
				_, _ = os.ReadDir(name)
			}
		}
	}
}
