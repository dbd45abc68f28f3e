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

func TestTextFileWithMalformedUTF16IsRejected(t *testing.T) {
	name := filepath.Join(t.TempDir(), "ca.crt")
	for _, raw := range []string{"\xff\xfea\x00b", "\xff\xfea\x00\x00\xd8"} {
		require.NoError(t, os.WriteFile(name, []byte(raw), 0o600))
		_, err := ReadTextFile(name)
		require.ErrorContains(t, err, name+": the UTF-16 text is malformed", "%q", raw)
	}
}
