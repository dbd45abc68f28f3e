package registry

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A batch commits its messages while it is evaluated, so the registry must never discard its response.
func TestResponseSpaceIsTheLongestResponseThatIsStored(t *testing.T) {
	const small = ResponseOverhead + smallResponse
	sizes := []uint64{0, 1, ResponseOverhead, ResponseOverhead + 1, small - 1, small, small + 1, 3 * small, 4 * small}
	n := len(sizes)
	for i := range n * n * n * n * 2 {
		lim := Limits{ClientResponseBytes: sizes[i%n], TotalResponseBytes: sizes[i/n%n]}
		o := OpenClient{registry: &Registry{responseBytes: sizes[i/n/n%n]}, current: Client{First: 1, responseBytes: sizes[i/n/n/n%n]}}
		seq := uint64(1 + i/n/n/n/n)
		stored := func(length uint64) bool {
			a := &storedResponse{seq: seq, bytes: make([]byte, length)}
			return a.size() <= lim.MaxResponse() && o.exceededQuota(lim, a) == 0
		}
		space := o.ResponseSpace(lim, seq)
		require.True(t, space == 0 || stored(space), i)
		require.False(t, stored(space+1), i)
	}
}
