// Package capacity estimates the quotas, memory and disk space that a workload needs on each node.
// docs/operations/capacity.md explains the formulas.
package capacity

import (
	"cmp"
	"math"
	"time"

	"github.com/kvonce/kvonce/fsm"
)

// The measured costs, in bytes. Those per record are for a key of TypicalKeyBytes.
const (
	recordDisk         = 100
	recordDiskUnsealed = 160 // below fsm.GenerationsLevel
	recordMemory       = 2.2
	recordFilter       = 2 // the part of recordMemory that the archive's filters take

	baseMemory, baseDisk         = 400e6, 1.5e9
	residentMemory, residentDisk = 1.5, 3 // per byte of resident data
	garbageAllowance             = 1.25
)

// The extent of the measurements in docs/reference/performance.md.
const (
	// MeasuredRecords is the most records that a node has really stored.
	MeasuredRecords = 300e6
	// EmulatedRecords is the most records that were tested with full-size filters and emulated rows.
	EmulatedRecords = 2e9
	// MeasuredRate is the throughput of a large inbox, in messages per second.
	MeasuredRate = 10_000
)

const (
	// TypicalKeyBytes is the size of a UUID in text form.
	TypicalKeyBytes = 36
	// bareRecord is the counted size of a record with a typical key and consumer name, and no result.
	bareRecord = 332
	// smallResponse allows for the response of a short transaction, which recordDisk includes.
	smallResponse = 18
	// headroom keeps the expected use below the warnings, such as that at 80% of a quota.
	headroom = 1.3
	// filterHeadroom is higher, because filters are entirely live data, and a node warns when live
	// data takes 70% of a limit that is 90% of its memory.
	filterHeadroom = 1.65
)

// Memory returns the memory that a node uses for its records and its bytes of resident data.
func Memory(records, resident float64) float64 {
	return baseMemory + residentMemory*resident + recordMemory*records
}

// Disk returns the disk space that a node needs, given the result of [Archive].
func Disk(archive, resident float64) float64 { return baseDisk + residentDisk*resident + archive }

// Archive returns the disk space, including garbage, of records that count the given bytes against
// inbox_bytes. It is linear, so it also converts rates of growth.
func Archive(level uint64, records, counted float64) float64 {
	stored := float64(recordDisk)
	if level < fsm.GenerationsLevel {
		stored = recordDiskUnsealed
	}
	return garbageAllowance * (counted - (bareRecord-stored)*records)
}

// Workload is a steady stream of messages.
type Workload struct {
	PerSecond float64
	Retention time.Duration
	// ResultRetention is 0 if results last as long as their records.
	ResultRetention                      time.Duration
	KeyBytes, ResultBytes, ResidentBytes uint64
}

// Plan is what a workload needs on each node of one cluster. All values are whole numbers, but
// those of an unrealistic workload can exceed any integer type.
type Plan struct {
	Records float64
	// RecordQuota and ByteQuota are the values for inbox_records and inbox_bytes.
	RecordQuota, ByteQuota float64
	// Memory is the amount to provision. MemoryUsed is the expected use, which includes Filters.
	Memory, MemoryUsed, Filters float64
	Disk                        float64
}

// Plan sizes a cluster that runs at the highest feature level.
func (w Workload) Plan() Plan {
	const mib, gib = 1 << 20, 1 << 30
	records, resident := max(1, math.Round(w.PerSecond*w.Retention.Seconds())), float64(w.ResidentBytes)
	results := w.PerSecond * cmp.Or(w.ResultRetention, w.Retention).Seconds() * float64(w.ResultBytes)
	// Shorter keys get no discount, because what they save after compression was not measured.
	counted := records*(bareRecord+max(0, float64(w.KeyBytes)-TypicalKeyBytes)) + results
	byteQuota, unit := headroom*(counted+smallResponse*records), float64(gib)
	if byteQuota < gib {
		unit = mib
	}
	memory, filters := Memory(records, resident), math.Ceil(recordFilter*records)
	return Plan{
		Records: records, RecordQuota: RoundUp(headroom * records), ByteQuota: math.Ceil(byteQuota/unit) * unit,
		Memory: math.Ceil(headroom*(memory-filters) + filterHeadroom*filters), MemoryUsed: math.Ceil(memory), Filters: filters,
		Disk: math.Ceil(Disk(Archive(fsm.FeatureLevel, records, counted), resident)),
	}
}

// Clusters returns how many clusters of a feature level it takes to hold the plan's quotas.
func (p Plan) Clusters(level uint64) float64 {
	return math.Ceil(max(p.RecordQuota/float64(fsm.InboxRecords.MaxAt(level)),
		p.ByteQuota/float64(fsm.InboxBytes.MaxAt(level))))
}

// RoundUp rounds n up to a whole number with two significant digits.
func RoundUp(n float64) float64 {
	unit := 1.0
	for n >= 100*unit {
		unit *= 10
	}
	return math.Ceil(n/unit) * unit
}
