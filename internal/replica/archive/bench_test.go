package archive

import (
	"crypto/sha256"
	"encoding/hex"
	"flag"
	"strconv"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
)

var retained = flag.Int("retained", 1_000_000, "records that BenchmarkSteadyState retains")

// BenchmarkSteadyState measures the inbox with and without archiving. In each operation, one
// message finishes and another expires.
func BenchmarkSteadyState(b *testing.B) {
	for _, name := range []string{"memory", "archive"} {
		b.Run(name, func(b *testing.B) {
			b.Chdir(b.TempDir())
			require.NoError(b, vfs.Default.MkdirAll(parent, 0o700))
			s := &stream{fixture: newFixture(b, vfs.Default, fsm.Change{Setting: fsm.InboxRetention, Value: uint64(*retained) / 10}),
				archives: name == "archive"}
			for range *retained {
				s.next()
			}
			for b.Loop() {
				s.next()
			}
			b.ReportMetric(float64(s.store.DiskBytes())/float64(*retained), "disk-B/record")
		})
	}
}

// stream applies 10 messages per millisecond of cluster time, with 100 messages per log entry.
type stream struct {
	*fixture
	archives bool
	sent     int
	items    []fsm.Item
}

func (s *stream) next() {
	s.sent++
	sum := sha256.Sum256([]byte(strconv.Itoa(s.sent)))
	fingerprint := sha256.Sum256(sum[:])
	s.items = append(s.items, item(inbox.Call{Kind: inbox.Process, Fingerprint: string(fingerprint[:]), Result: []byte("paid"),
		Key: keyOf("payments"+strconv.Itoa(s.sent%8), hex.EncodeToString(sum[:18]))}))
	if len(s.items) < 100 {
		return
	}
	s.after(10, s.items...)
	s.items = s.items[:0]
	view := s.state.Copy()
	switch live := view.Inbox().Extent(); {
	case !s.archives:
	case view.ArchivableBytes() > 0:
		s.startTail(BatchRecords)
	case s.store.Buffered(live).Records >= BatchRecords:
		require.NoError(s.t, s.store.FlushIfFull(BatchRecords))
		s.clean()
		s.store.Maintain(live.Len())
	}
}
