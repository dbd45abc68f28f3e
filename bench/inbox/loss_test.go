package inbox

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLossStartsAtOldestAcknowledgementAfterRestoredIndex(t *testing.T) {
	destroyed := time.Unix(10, 0)
	acks := &acknowledgements{first: map[uint64]time.Time{5: time.Unix(7, 0), 6: time.Unix(9, 0), 7: time.Unix(8, 0), 8: time.Unix(11, 0)}}
	for restored, want := range map[uint64]time.Duration{4: 3 * time.Second, 5: 2 * time.Second, 7: 0, 8: 0} {
		require.Equal(t, want, acks.lostAt(destroyed, restored), "restored index %d", restored)
	}
}
