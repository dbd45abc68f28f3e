package testcache

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// sampleModule has a test for each function. It is named so that it may import this package.
var sampleModule = map[string]string{
	"program/main.go":          "package main\nimport _ \"" + sample + "/library\"\nfunc main() {}\n",
	"program/main_test.go":     "package main\n",
	"library/library.go":       "package library\nimport \"embed\"\n//go:embed assets\nvar Assets embed.FS\n",
	"library/ignored.go":       "//go:build never\n\npackage library\n",
	"library/DESIGN.md":        "",
	"library/assets/sql/a.sql": "",
	"scripts/lib/run.sh":       "",
	"read.md":                  "",
	"unread.md":                "",
	"child/child_test.go": `package child
		import ("os"; "testing")
		func Test(t *testing.T) { os.ReadFile("../read.md") }`,
	"parent/parent_test.go": `package parent
		import ("os/exec"; "testing"; "` + module + `/internal/testkit/testcache")
		func Test(t *testing.T) {
			testcache.DependsOn(t, "../scripts")
			testcache.DependsOnBuild(t, "..", "./program")
			testcache.DependsOnBuild(t, "..", "-test", "./child")
			child := exec.Command("go", "test", "-vet=off", "../child", "-args", testcache.DependsOnTestBinary(t, "../child"))
			if out, err := child.CombinedOutput(); err != nil { t.Fatalf("%s", out) }
		}`,
}

const (
	module = "github.com/kvonce/kvonce"
	sample = module + "/sample"
)

// newSample writes sampleModule, with the dependencies of this module, and returns its directory.
func newSample(t *testing.T) string {
	dir := t.TempDir()
	for name, text := range sampleModule {
		appendTo(t, filepath.Join(dir, name), text)
	}
	root, err := filepath.Abs("../../..")
	require.NoError(t, err)
	for _, name := range []string{"go.mod", "go.sum"} {
		text, err := os.ReadFile(filepath.Join(root, name))
		require.NoError(t, err)
		appendTo(t, filepath.Join(dir, name), string(text))
	}
	goCommand(t, dir, "mod", "edit", "-module", sample, "-require", module+"@v0.0.0", "-replace", module+"="+root)
	return dir
}

// appendTo backdates the file, because the go command caches no result that depends on a new file.
func appendTo(t *testing.T, path, text string) {
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
	old, _ := os.ReadFile(path)
	require.NoError(t, os.WriteFile(path, append(old, text...), 0o600))
	past := time.Now().Add(-time.Minute)
	require.NoError(t, os.Chtimes(path, past, past))
}

func goCommand(t *testing.T, dir string, args ...string) string {
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return string(out)
}

func TestOnlyAnEditThatCanAffectATestRerunsIt(t *testing.T) {
	slow.Test(t)
	dir := newSample(t)
	reruns := func() bool { return !strings.Contains(goCommand(t, dir, "test", "-vet=off", "./parent"), "(cached)") }
	require.True(t, reruns())
	for _, file := range []string{"unread.md", "library/DESIGN.md", "program/main_test.go", "unrelated/new.go"} {
		appendTo(t, filepath.Join(dir, file), "\n")
		require.False(t, reruns(), file)
	}
	for _, edit := range []struct{ file, text string }{
		{"library/library.go", "\n"},
		{"library/new.go", "package library\n"},
		{"library/ignored.go", "\n"},
		{"library/assets/sql/a.sql", "\n"},
		{"library/assets/sql/new.sql", "\n"},
		{"go.mod", "// a comment\n"},
		{"scripts/lib/run.sh", "\n"},
		{"child/child_test.go", "\n"},
		{"read.md", "\n"},
	} {
		appendTo(t, filepath.Join(dir, edit.file), edit.text)
		require.True(t, reruns(), edit.file)
	}
	require.False(t, reruns())
}
