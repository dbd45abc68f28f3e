package freeport

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPortBlocksDoNotOverlap(t *testing.T) {
	seen := map[int]bool{}
	for range 10 {
		base := Block(t)
		require.False(t, seen[base])
		seen[base] = true
	}
}

func TestPortBlockWithListenerIsNotFree(t *testing.T) {
	base, release, err := Reserve()
	require.NoError(t, err)
	l, err := net.Listen("tcp", Address(base+size-1))
	require.NoError(t, err)
	require.False(t, free(base))
	require.NoError(t, l.Close())
	require.True(t, free(base))
	release()
}
