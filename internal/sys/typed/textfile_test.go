package typed

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFileOfCredentialsHasASizeLimit(t *testing.T) {
	name := filepath.Join(t.TempDir(), "ca.crt")
	require.NoError(t, os.WriteFile(name, make([]byte, 4<<20), 0o600))
	_, err := ReadTextFile(name)
	require.NoError(t, err)

	require.NoError(t, os.Truncate(name, 4<<20+1))
	_, err = ReadTextFile(name)
	require.ErrorContains(t, err, "exceeds the limit of 4194304 bytes")
}
