//go:build unix

package archive

import (
	"crypto/sha256"
	"encoding/hex"
	"flag"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica/archive/filter"
)

var generationRecords = flag.Int("records", int(maxSealed.Records), "records of BenchmarkGeneration")

const scaleConsumers, recordsPerMillisecond = 8, 2

// BenchmarkGeneration follows one generation through its life, and reports CPU time per record. It
// then emulates 32 such generations: each has a filter of its own, but they share index and rows.
func BenchmarkGeneration(b *testing.B) {
	n := *generationRecords
	h, s := newHistory(b, n), diskStore(b)
	s.UseGenerations(Size{quotaShare * maxSealed.Records, 1 << 50})
	var writing, sealing time.Duration
	for i := 0; i < n; i += BatchRecords {
		batch := h.batch(i)
		writing += cpuTime(b, func() error { return s.Add(testCluster, batch, inbox.BoundAfter(batch)) })
		sealing += cpuTime(b, func() error { return s.Compact(b.Context()) })
	}
	report := func(name string, d time.Duration, count int) {
		b.ReportMetric(float64(d.Microseconds())/float64(count), name+"-µs")
	}
	report("write", writing, n)
	report("seal", sealing, n)
	report("merge", cpuTime(b, func() error { return s.compactor.rebuild(b.Context(), "merged", s.catalog.list()...) }), n)
	report("scrub", cpuTime(b, func() error { return s.scrubGenerations(h.state.Extent, noPause) }), n)
	report("copy", h.transferTime(b, s), n)
	b.ReportMetric(float64(s.DiskBytes())/float64(n), "disk-B")

	undivided, rows := diskStore(b), min(n, 4_000_000)
	for i := 0; i < rows; i += BatchRecords {
		batch := h.batch(i)
		require.NoError(b, undivided.Add(testCluster, batch, inbox.BoundAfter(batch)))
	}
	report("level4-transfer", h.transferTime(b, undivided), rows)
	require.NoError(b, undivided.Close())

	const lookups = 200_000
	report("new-key", h.lookupTime(b, s, n, lookups), lookups)
	emulateGenerations(b, s)
	report("emulated-new-key", h.lookupTime(b, s, n, lookups), lookups)
	report("emulated-duplicate", h.lookupTime(b, s, 0, lookups/10), lookups/10)
	runtime.GC()
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	b.ReportMetric(float64(memory.HeapAlloc)/float64(n)/quotaShare, "emulated-heap-B")
}

func cpuTime(b *testing.B, f func() error) time.Duration {
	now := func() time.Duration {
		var usage syscall.Rusage
		require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
		return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
	}
	began := now()
	require.NoError(b, f())
	return now() - began
}

func diskStore(b *testing.B) *pebbleStore {
	s, err := openStore(b.TempDir(), Options{Log: slog.Default(), MaxOpenFiles: 10_000})
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, s.Close()) })
	return s
}

// history generates the records that a state would, much faster. Its extent has no valid totals.
type history struct {
	records   int
	templates []*inbox.Record
	state     State
}

func newHistory(b *testing.B, records int) *history {
	f := newFixture(b, newFS(b), fsm.Change{Setting: fsm.InboxRetention, Value: forever})
	h := &history{records: records}
	f.wait(4 * maxOpenTime)
	for i := range scaleConsumers {
		f.after(0, process("payments"+strconv.Itoa(i), "first", []byte("paid")))
	}
	f.wait(uint64(records))
	f.after(0, process("payments0", "last", nil))
	h.templates = f.state.Copy().Archivable()
	f.after(1)
	f.archive()
	h.state = stateOf(f.state)
	return h
}

func (h *history) record(i int) *inbox.Record {
	r, sum := *h.templates[i%scaleConsumers], sha256.Sum256([]byte(strconv.Itoa(i)))
	fingerprint := sha256.Sum256(sum[:])
	r.Message, r.Fingerprint = hex.EncodeToString(sum[:18]), string(fingerprint[:])
	r.Since += 1 + uint64(i/recordsPerMillisecond)
	r.Created = r.Since
	return &r
}

func (h *history) batch(from int) (batch []*inbox.Record) {
	for i := from; i < min(from+BatchRecords, h.records); i++ {
		batch = append(batch, h.record(i))
	}
	return batch
}

// transferTime counts both sides of a transfer to a new node, but no network.
func (h *history) transferTime(b *testing.B, leader *pebbleStore) time.Duration {
	follower := diskStore(b)
	defer func() { require.NoError(b, follower.Close()) }()
	return cpuTime(b, func() error {
		return leader.Send(h.state, func(request []byte, _ int) ([]byte, error) {
			response, _, err := follower.Receive(State{Extent: inbox.NewExtent()}, request)
			return response, err
		})
	})
}

func (h *history) lookupTime(b *testing.B, s *pebbleStore, from, count int) time.Duration {
	keys := make([]inbox.Key, count)
	for i := range keys {
		keys[i] = h.record(from + rand.IntN(h.records)).Key
	}
	return cpuTime(b, func() error {
		for _, k := range keys {
			if r, err := s.Find(k, h.state.Extent); err != nil || (r != nil) != (from == 0) {
				b.Fatal("wrong result for", k, err)
			}
		}
		return nil
	})
}

func emulateGenerations(b *testing.B, s *pebbleStore) {
	actual, list := s.catalog.list(), s.catalog.list()
	for range quotaShare - 1 {
		g, n := s.catalog.newGeneration(actual[0].number, *actual[0].status.Load()), actual[0].size().Records
		f := filter.New(n)
		for i, hash := uint64(0), uint64(0); i < n; i++ { // sorted random hashes fill it sequentially
			hash += uint64(rand.ExpFloat64() * (1 << 64) / float64(n))
			f.Add(new(filter.KeyOf(hash)))
		}
		g.database, g.seal = actual[0].database, actual[0].seal
		g.filter.Store(f)
		list = append(list, g)
		b.Cleanup(g.lookups.invalidate)
	}
	s.catalog.generations.Store(new(slices.Clip(list)))
	b.Cleanup(func() { s.catalog.generations.Store(&actual) })
}
