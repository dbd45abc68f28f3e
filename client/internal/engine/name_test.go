package engine

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNamePartsAreShortAndPlain(t *testing.T) {
	require.Equal(t, "unknown", namePart(""))
	require.Equal(t, "my_app_-1.2", namePart("my app\xff\né-1.2"))
	require.Len(t, namePart(strings.Repeat("xé", 300)), maxNamePart)
}
