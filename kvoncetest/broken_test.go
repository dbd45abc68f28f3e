package kvoncetest

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/jepsen/planted"
)

func TestManualsTestFailsWithoutDeduplication(t *testing.T) {
	slow.FullOnly(t)
	overlay, err := planted.Overlay("no-duplicate-check", t.TempDir())
	require.NoError(t, err)
	out, err := exec.CommandContext(t.Context(), "go", "test", "-vet=off", overlay, "manual_test.go").CombinedOutput()
	require.Error(t, err, "%s", out)
	require.Regexp(t, `want the stored response with value 1, got .*Replayed:false.* Value:[2-9]`, string(out))
}
