//go:build linux || darwin

package engine_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
)

func requireToken(t *testing.T, want string, option Option) {
	t.Helper()
	var c engine.Config
	option(&c)
	require.NoError(t, errOf(c.Token()), "Open reads the token first")
	token, err := c.Token()
	require.NoError(t, err)
	require.Equal(t, want, token)
}

func TestTokenCanBeReadFromAPipe(t *testing.T) {
	r, w, err := os.Pipe()
	require.NoError(t, err)
	defer r.Close()
	_, err = w.WriteString("sesame\n")
	require.NoError(t, err)
	require.NoError(t, w.Close())
	path := fmt.Sprintf("/dev/fd/%d", r.Fd())
	if _, err := os.Stat(path); err != nil {
		t.Skipf("this system has no path for a pipe: %v", err)
	}
	option := WithTokenFile(path)
	for range 2 { // clients can share an option
		requireToken(t, "sesame", option)
	}
}

func TestTokenFileIsReadAgain(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	option := WithTokenFile(path)
	for _, token := range []string{"old", "new"} {
		require.NoError(t, os.WriteFile(path, []byte(token), 0o600))
		requireToken(t, token, option)
	}
}
