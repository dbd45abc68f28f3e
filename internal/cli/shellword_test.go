package cli

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestShellWordQuoting(t *testing.T) {
	for word, want := range map[string]string{
		"2027-01-31T03:00": "2027-01-31T03:00", "a $b": "'a $b'", "it's": `'it'\''s'`, "\x1b[2J": "KEY", "\xff": "KEY",
	} {
		require.Equal(t, want, ShellWord(word, "KEY"))
	}
}
