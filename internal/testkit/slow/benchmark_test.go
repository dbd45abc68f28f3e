package slow

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBenchmarksAreNotSkipped(t *testing.T) {
	t.Setenv(Variable, "")
	t.Setenv(ListVariable, "")
	ran := false
	testing.Benchmark(func(b *testing.B) {
		Test(b)
		ran = true
	})
	require.True(t, ran)
}
