package engine_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/engine"
)

func TestTokenFileIgnoresWhitespaceAndBOM(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	for _, text := range []string{"kvonce_A", " kvonce_A\n", "\ufeffkvonce_A\r\n"} {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		var c engine.Config
		WithTokenFile(path)(&c)
		token, err := c.Token()
		require.NoError(t, err)
		require.Equal(t, "kvonce_A", token)
	}
}
