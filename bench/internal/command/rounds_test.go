package command

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRoundsReverseAndRotate(t *testing.T) {
	for round, want := range [][]int{{0, 1, 2}, {2, 1, 0}, {1, 2, 0}, {0, 2, 1}} {
		require.Equal(t, want, Turns(round, 3))
	}
}
