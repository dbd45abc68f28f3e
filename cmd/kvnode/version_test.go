package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

// A binary reports the Git tag that it was built from, or the commit if there is no tag. The
// packages and the container image need no other version stamping.
func TestBinariesReportTheirVersion(t *testing.T) {
	slow.Test(t)
	if err := exec.Command("git", "ls-files", "--error-unmatch", "main.go").Run(); err != nil {
		t.Skip("this is not a Git clone: ", err)
	}
	testcache.DependsOn(t, "../..")
	source, programs := t.TempDir(), t.TempDir()
	run := func(dir, command string) string {
		t.Helper()
		cmd := exec.Command("sh", "-ec", command)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "SOURCE="+source, "GOFLAGS=-trimpath", "GIT_CONFIG_GLOBAL=/dev/null",
			"GIT_AUTHOR_NAME=a", "GIT_AUTHOR_EMAIL=a", "GIT_COMMITTER_NAME=a", "GIT_COMMITTER_EMAIL=a")
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		return strings.TrimSpace(string(out))
	}
	version := func(program string) string {
		t.Helper()
		run(source, "go build -o "+programs+" ./cmd/"+program)
		return strings.Fields(run(programs, filepath.Join(programs, program)+" version"))[1]
	}
	run("../..", `git ls-files -z --cached --others --exclude-standard | tar --null -T - -cf - | tar -xf - -C "$SOURCE"`)
	run(source, "git init --quiet && git add --all && git commit --quiet --message first && git tag v1.2.3")
	require.Equal(t, "v1.2.3", version("kvnode"))
	require.Equal(t, "v1.2.3", version("kvclient"))
	run(source, "git commit --quiet --allow-empty --message second")
	require.Contains(t, version("kvclient"), "-"+run(source, "git rev-parse --short=12 HEAD"))
}
