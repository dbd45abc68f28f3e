package kvoncev1

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPrefixEndReturnsExclusiveUpperBound(t *testing.T) {
	for prefix, want := range map[string]string{"": "", "a": "b", "a\xff": "b", "\xff\xff": "", "a\x00": "a\x01"} {
		require.Equal(t, want, string(PrefixEnd([]byte(prefix))), "%q", prefix)
	}
}
