package registry

import (
	"context"
	"errors"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
	"github.com/kvonce/kvonce/jepsen/planted"
)

// TestRemovingDuplicateCheckFailsG1Tests builds the registry without its duplicate check and runs
// the G1 tests against it. The tests must fail in both the registry and fsm packages, which shows
// that they can detect the bug.
func TestRemovingDuplicateCheckFailsG1Tests(t *testing.T) {
	slow.FullOnly(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	overlay, err := planted.Overlay("no-duplicate-check", t.TempDir())
	require.NoError(t, err)
	testcache.DependsOnBuild(t, "..", "-test", "./registry", "./fsm")
	test := exec.CommandContext(ctx, "go", "test", "-count=1", "-vet=off", overlay, "-run", "^TestG1", "./registry", "./fsm",
		"-rapid.nofailfile", "-rapid.shrinktime=1s")
	test.Dir = ".."
	out, err := test.CombinedOutput()
	var failed *exec.ExitError
	require.True(t, errors.As(err, &failed), "the tests of G1 pass without the duplicate check: %s", out)
	require.NoError(t, ctx.Err())
	for _, line := range []string{"--- FAIL: TestG1RequestTakesEffectOnce", "FAIL\tgithub.com/kvonce/kvonce/registry", "FAIL\tgithub.com/kvonce/kvonce/fsm"} {
		require.Contains(t, string(out), line)
	}
	require.NotContains(t, string(out), "[build failed]")
}
