package main

import (
	"log/slog"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/kvonce/kvonce/internal/replica/archive"
)

const (
	// smallHeapBytes is the live heap size up to which speed matters more than memory use. Up to
	// this size, garbage may grow to three times the live heap (GOGC=300). Each collection scans
	// the whole live heap, and with the default GOGC=100 a node under load would spend a sixth of
	// its time collecting.
	smallHeapBytes = 32 << 20
	// largeHeapDivisor limits garbage on larger heaps. Each live byte beyond smallHeapBytes adds
	// only 1/largeHeapDivisor bytes to the amount of garbage allowed. Collections stay rare,
	// because the larger allowance takes longer to fill.
	largeHeapDivisor = 4
)

// tuneMemory configures the garbage collector to trade memory for speed. It limits the heap to 90%
// of the machine's or container's memory, which is memlimit's default. The environment variables
// GOGC, GOMEMLIMIT and AUTOMEMLIMIT take precedence.
func tuneMemory(log *slog.Logger) {
	if os.Getenv("GOGC") == "" {
		adjustGCPercent()
	}
	memory := memlimit.ApplyFallback(memlimit.FromCgroup, memlimit.FromSystem)
	if _, err := memlimit.Set(memlimit.WithProvider(memory)); err != nil {
		log.Warn("cannot detect available memory; set GOMEMLIMIT to limit the heap", "error", err)
	}
}

// adjustGCPercent sets the GC percentage for the current live heap, and schedules itself to run
// again after the next collection.
func adjustGCPercent() {
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	debug.SetGCPercent(gcPercentWithout(archive.FilterBytes(), live[0].Value.Uint64()))
	runtime.AddCleanup(&gcSentinel{}, func(struct{}) { adjustGCPercent() }, struct{}{})
}

// gcSentinel is allocated and immediately dropped, so that its cleanup runs after the next
// collection. The pointer field stops the runtime from batching it with other tiny objects.
type gcSentinel struct{ _ *byte }

// gcPercentWithout is like gcPercent, but allows no garbage for the part of the heap that holds the
// archive's filters. They have no pointers, so they add nothing to the cost of a collection.
func gcPercentWithout(filters, live uint64) int {
	// The two sizes are not from the same moment, so the rest could seem tiny.
	rest := max(live-min(live, filters), min(live, smallHeapBytes), 1)
	return max(1, int(uint64(gcPercent(rest))*rest/max(live, 1)))
}

// gcPercent returns the GOGC value for a live heap of the given size in bytes.
func gcPercent(live uint64) int {
	if live <= smallHeapBytes {
		return 300
	}
	return int((3*smallHeapBytes + (live-smallHeapBytes)/largeHeapDivisor) * 100 / live)
}
