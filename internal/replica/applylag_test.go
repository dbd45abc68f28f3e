package replica_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// backlogWrites exceeds what two followers can queue together. Each queues about 100 batches, and
// one that falls behind gets many entries in a batch, so it can form the quorum after the other.
const backlogWrites = 300

// putBacklog counts the writes that succeed.
func putBacklog(l *Node, size int, written *atomic.Int64) {
	for range backlogWrites {
		if l.Do(transport.Caller{}, Put("k", strings.Repeat("x", size))).Code == kvoncev1.Code_OK {
			written.Add(1)
		}
	}
}

func TestFollowersThatApplySlowlyDelayWritesButKeepTheirLeader(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 64 << 10} {
		Run(t, 3, nil, func(t *testing.T, c *Cluster) {
			l := c.Leader()
			c.WaitRecords()
			term, first, second := l.Leader().GetTerm(), newBacklog(t, c.Others(l)[0]), newBacklog(t, c.Others(l)[1])
			var written atomic.Int64
			done := make(chan struct{})
			go func() {
				defer close(done)
				putBacklog(l, size, &written)
			}()
			time.Sleep(3 * time.Second)
			early := written.Load()
			first.release()
			second.release()
			<-done
			require.Equal(t, term, l.Leader().GetTerm())
			require.Greater(t, early, int64(50), "a quorum stores entries without waiting to apply them")
			require.Less(t, early, int64(backlogWrites))
			require.EqualValues(t, backlogWrites, written.Load())
		})
	}
}

func TestOneFollowerThatAppliesSlowlyDelaysNothingAndCatchesUpAtOnce(t *testing.T) {
	t.Parallel()
	Run(t, 3, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		c.WaitRecords()
		slow := c.Others(l)[0]
		b := newBacklog(t, slow)
		defer b.release()
		var written atomic.Int64
		putBacklog(l, 64<<10, &written)
		require.EqualValues(t, backlogWrites, written.Load())
		time.Sleep(time.Minute)
		require.ErrorContains(t, slow.Responsive(), "no log entry has been applied")
		b.release()
		time.Sleep(100 * time.Millisecond)
		require.Equal(t, l.View().Revision(), slow.View().Revision(), "the leader has not backed off")
		require.NoError(t, slow.Responsive())
	})
}
