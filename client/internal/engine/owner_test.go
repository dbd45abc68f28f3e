package engine

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

// Sessions, pools and watches share this package with the driver, so the compiler cannot enforce this.
func TestOnlyTheDriverTakesTheEnginesMutex(t *testing.T) {
	files, err := filepath.Glob("*.go")
	require.NoError(t, err)
	require.Contains(t, files, "driver.go")
	throughAField := regexp.MustCompile(`\.driver\.(mu\.|engine\.)`)
	for _, file := range files {
		source, err := os.ReadFile(file)
		require.NoError(t, err)
		require.Empty(t, throughAField.FindString(string(source)), "%s must call a method of Driver instead", file)
	}
}
