package history

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestKeyFileSurvivesEditorsAndShells(t *testing.T) {
	key, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	text := "# a comment\r\n" + key.String() + "\r\n"
	wide := strings.Join(strings.Split(text, ""), "\x00")
	file := filepath.Join(t.TempDir(), "backup.key")
	for name, content := range map[string]string{
		"CRLF": text, "byte order mark": "\ufeff" + text, "spaces": " \n\t" + key.String() + " \n",
		"concatenated": "\ufeff# first\n\ufeff" + text, "UTF-16 LE": "\xff\xfe" + wide + "\x00", "UTF-16 BE": "\xfe\xff\x00" + wide,
	} {
		require.NoError(t, os.WriteFile(file, []byte(content), 0o600))
		keys, err := ReadKeys([]string{file})
		if assert.NoError(t, err, name) {
			assert.Equal(t, Keys{key}, keys, name)
		}
	}
	require.NoError(t, os.WriteFile(file, []byte("\xff\xfe"+wide), 0o600))
	_, err = ReadKeys([]string{file})
	require.ErrorContains(t, err, "save it as UTF-8")
}
