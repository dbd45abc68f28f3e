package client

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPrefixEnd(t *testing.T) {
	for prefix, want := range map[string]string{"a/": "a0", "a\xff": "b", "\xff": "", "": ""} {
		require.Equal(t, want, PrefixEnd(prefix))
	}
}
