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
// message finishes and another expires. A leased message is granted first, as for a handler.
func BenchmarkSteadyState(b *testing.B) {
	for _, name := range []string{"memory", "archive", "leased"} {
		b.Run(name, func(b *testing.B) {
			b.Chdir(b.TempDir())
			require.NoError(b, vfs.Default.MkdirAll(parent, 0o700))
			s := &stream{fixture: newFixture(b, vfs.Default, fsm.Change{Setting: fsm.InboxRetention, Value: uint64(*retained) / 10}),
				archives: name != "memory", leases: name == "leased"}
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
	leases   bool
	sent     int
	items    []fsm.Item
}

// add queues the calls that finish the next message.
func (s *stream) add() {
	s.sent++
	sum := sha256.Sum256([]byte(strconv.Itoa(s.sent)))
	fingerprint := sha256.Sum256(sum[:])
	key := keyOf("payments"+strconv.Itoa(s.sent%8), hex.EncodeToString(sum[:18]))
	finish := inbox.Call{Kind: inbox.Process, Key: key, Fingerprint: string(fingerprint[:]), Result: []byte("paid")}
	if s.leases {
		owner := sha256.Sum256(fingerprint[:])
		begin := inbox.Call{Kind: inbox.Begin, Key: key, Fingerprint: finish.Fingerprint, Owner: [16]byte(owner[:])}
		s.items = append(s.items, item(begin))
		finish = inbox.Call{Kind: inbox.Complete, Key: key, Fence: uint64(s.sent), Result: finish.Result}
	}
	s.items = append(s.items, item(finish))
}

func (s *stream) next() {
	s.add()
	if s.sent%100 != 0 {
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
