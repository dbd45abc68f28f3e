// Package capacity estimates the quotas, memory and disk space that a workload needs on each node.
// docs/operations/capacity.md explains the formulas.
package capacity

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/kvonce/kvonce/fsm"
)

// The measured costs, in bytes. Those per record are for a key of TypicalKeyBytes.
//
// The factors for resident data come from a node that held 207 MB ("kvclient bench put --keys
// 200000 --value-size 1000 --keep"). It used 450 MB of memory at 5,000 writes/s, and 324 MB when
// idle. Each snapshot took 190 MB, and the log took 305 MB, or 81 MB after a snapshot. The garbage
// allowance covers expired records, and rewriting files to remove them.
const (
	recordDisk   = 100
	recordMemory = 2.2
	recordFilter = 2 // the part of recordMemory that the archive's filters take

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
	// bareHTTPRecord is the counted size of a typical Idempotency-Key with a short response.
	bareHTTPRecord = 400
	// entityBytes is the resident size of an entity.
	entityBytes = 350
	// ClientBytes is the resident size of a registered client with a default name, without responses.
	ClientBytes = 400
	// TombstoneBytes is the resident size of what remains of a client once it has expired.
	TombstoneBytes = 280
	// smallResponse allows for the response of a short transaction, which recordDisk includes.
	smallResponse = 18
	// txnKeyOverhead is what an operation adds to a stored response, apart from its key.
	txnKeyOverhead = 12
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
func Archive(records, counted float64) float64 {
	return garbageAllowance * (counted - (bareRecord-recordDisk)*records)
}

// Workload is a steady stream of messages, and of HTTP writes with an Idempotency-Key.
type Workload struct {
	PerSecond, HTTPPerSecond float64
	Retention, HTTPRetention time.Duration
	// ResultRetention is 0 if results last as long as their records.
	ResultRetention                      time.Duration
	KeyBytes, ResultBytes, ResidentBytes uint64
	// TxnKeys is the number of keys in a message's transaction, and TxnKeyBytes their average size.
	// A record stores them only with authentication, but that can be enabled after the planning.
	TxnKeys, TxnKeyBytes uint64
	// Entities is the number of entities that are tracked at one time.
	Entities float64

	// RecordBytes and HTTPRecordBytes are the measured averages of the counted size, or 0. A higher
	// estimate from the sizes above takes precedence.
	RecordBytes, HTTPRecordBytes float64
	// ConsumerShare is the largest consumer's part of the messages. It is 0 if that is unknown.
	ConsumerShare float64
}

// extraKeyBytes gives shorter keys no discount, because what they save after compression was not
// measured.
func (w Workload) extraKeyBytes() float64 { return max(0, float64(w.KeyBytes)-TypicalKeyBytes) }

// TxnBytes returns what the keys of a message's transaction add to its stored response.
func (w Workload) TxnBytes() float64 {
	return float64(w.TxnKeys) * (txnKeyOverhead + float64(w.TxnKeyBytes))
}

// recordBytes returns the average counted size of a message's record.
func (w Workload) recordBytes() float64 {
	results := (float64(w.ResultBytes) + w.TxnBytes()) * cmp.Or(w.ResultRetention, w.Retention).Seconds() / w.Retention.Seconds()
	return max(w.RecordBytes, bareRecord+w.extraKeyBytes()+results)
}

func (w Workload) httpRecordBytes() float64 {
	return max(w.HTTPRecordBytes, bareHTTPRecord+w.extraKeyBytes()+float64(w.ResultBytes))
}

// plannedQuotas lists the quotas whose usage depends on a rate and a retention.
var plannedQuotas = []fsm.Setting{fsm.InboxRecords, fsm.InboxBytes, fsm.HTTPKeyRecords, fsm.HTTPKeyBytes,
	fsm.InboxEntities, fsm.InboxConsumerRecords, fsm.InboxConsumerBytes}

// PlannedQuotas returns the quotas that a plan covers.
func PlannedQuotas() []fsm.Setting { return slices.Clone(plannedQuotas) }

var settingInfos = fsm.SettingInfos()

// Name returns the name of a setting.
func Name(s fsm.Setting) string { return settingInfos[s].Name }

// Plan is what a workload needs on each node of one cluster. The values are floats, because those
// of an unrealistic workload can exceed any integer type.
type Plan struct {
	Records float64
	// Usage is the level at which the use of each quota settles.
	Usage map[fsm.Setting]float64
	// Memory is the amount to provision. MemoryUsed is the expected use, which includes Filters.
	Memory, MemoryUsed, Filters float64
	Disk                        float64

	recordDisk float64 // the average, including garbage
}

// Plan sizes a cluster that runs at the highest feature level.
func (w Workload) Plan() Plan {
	messages, keys := math.Round(w.PerSecond*w.Retention.Seconds()), math.Ceil(w.HTTPPerSecond*w.HTTPRetention.Seconds())
	messages = max(messages, 1-keys)
	messageBytes, keyBytes := messages*w.recordBytes(), keys*w.httpRecordBytes()
	records, share := messages+keys, cmp.Or(w.ConsumerShare, 1)
	p := Plan{Records: records, Filters: math.Ceil(recordFilter * records), Usage: map[fsm.Setting]float64{
		fsm.InboxRecords: records, fsm.InboxBytes: messageBytes + keyBytes + smallResponse*messages,
		fsm.HTTPKeyRecords: keys, fsm.HTTPKeyBytes: keyBytes, fsm.InboxEntities: w.Entities,
		fsm.InboxConsumerRecords: share * messages, fsm.InboxConsumerBytes: share * (messageBytes + smallResponse*messages),
	}}
	resident := float64(w.ResidentBytes) + entityBytes*p.Quota(fsm.InboxEntities)
	memory, archive := Memory(records, resident), Archive(records, messageBytes+keyBytes)
	p.Memory, p.MemoryUsed = math.Ceil(headroom*(memory-p.Filters)+filterHeadroom*p.Filters), math.Ceil(memory)
	p.Disk, p.recordDisk = math.Ceil(Disk(archive, resident)), archive/records
	return p
}

// RecordBytes returns the average counted size of a record.
func (p Plan) RecordBytes() float64 { return p.Usage[fsm.InboxBytes] / p.Records }

// Quota returns a round value for a quota that keeps its usage below the warning, or 0 if the
// workload does not use it.
func (p Plan) Quota(s fsm.Setting) float64 {
	quota := headroom * p.Usage[s]
	if settingInfos[s].Unit != "bytes" {
		return RoundUp(quota)
	}
	unit := byteUnit(quota)
	return math.Ceil(quota/unit) * unit
}

// byteUnit returns the unit to which a quota in bytes is rounded.
func byteUnit(quota float64) float64 {
	if quota < 1<<30 {
		return 1 << 20
	}
	return 1 << 30
}

// Clusters returns how many clusters it takes to hold the plan's quotas.
func (p Plan) Clusters() (n float64) {
	for _, s := range plannedQuotas {
		n = max(n, math.Ceil(p.Quota(s)/float64(s.MaxAt(fsm.FeatureLevel))))
	}
	return n
}

// RoundUp rounds n up to a whole number with two significant digits.
func RoundUp(n float64) float64 {
	unit := 1.0
	for n >= 100*unit {
		unit *= 10
	}
	return math.Ceil(n/unit) * unit
}
