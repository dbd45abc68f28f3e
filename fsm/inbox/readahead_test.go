package inbox

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// sizeRecorder is an archive that remembers the size of each queue's last read.
type sizeRecorder struct {
	Archive
	lastRead map[Queue]uint64
}

func (a sizeRecorder) Read(q Queue, _ Place, _, maxBytes uint64) ([]*Record, error) {
	a.lastRead[q] = maxBytes
	return []*Record{{}}, nil
}

func TestManyConsumersShareTheReadAheadInsteadOfLosingIt(t *testing.T) {
	const consumers, entries = 1000, 5
	archive := sizeRecorder{lastRead: map[Queue]uint64{}}
	b := &Inbox{archive: archive}
	for range entries {
		for i := range consumers {
			b.reader(Queue{ConsumerKey{Name: fmt.Sprint(i)}, Completed}, false).read(Place{})
		}
		b.TrimReadAhead()
	}
	var total uint64
	for _, size := range archive.lastRead {
		require.Greater(t, size, uint64(minReadBytes), "the reader was kept, so its reads have grown")
		total += size
	}
	require.LessOrEqual(t, total, uint64(16<<20))
}
