package main

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/server/capacity"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

var capacityCommand = &command{
	name: "capacity", summary: "Estimate the quotas, memory and disk space that a message rate needs.",
	details: "It needs no cluster and changes nothing. Give the average rate of all consumers together.",
	examples: "kvclient capacity --rate 200/s --retention 14d\n" +
		"kvclient capacity --rate 5M/day --result-size 2KiB --result-retention 1d --json\n",
	prepare: func(fs *pflag.FlagSet) runner {
		var w capacity.Workload
		retention := time.Duration(fsm.DefaultSettings()[fsm.InboxRetention]) * time.Millisecond
		rate := fs.String("rate", "", "average `rate` of new messages, such as 200/s, 12k/min or 5M/day (required)")
		fs.DurationVar(&w.Retention, "retention", retention, "how long a completed message is deduplicated")
		fs.Uint64Var(&w.KeyBytes, "key-size", capacity.TypicalKeyBytes,
			"average `size` of a message's key, plus its entity name and correlation label")
		fs.Uint64Var(&w.ResultBytes, "result-size", 0, "average `size` of a message's result and transaction response")
		fs.DurationVar(&w.ResultRetention, "result-retention", 0, "how long a result is retained; 0 to follow --retention")
		fs.Uint64Var(&w.ResidentBytes, "resident-data", 0,
			"total `size` of the data in memory: keys, values, entities, unfinished messages and dead letters")
		cli.Size(fs, "key-size", "result-size", "resident-data")
		return func(_ context.Context, a *app, _ []string) (err error) {
			w.PerSecond, err = typed.Rate(*rate)
			switch {
			case !fs.Changed("rate"):
				return usagef("capacity requires --rate, such as --rate 200/s")
			case err != nil:
				return usagef("--rate is %q, %w", *rate, err)
			}
			if err := checkWorkload(w); err != nil {
				return err
			}
			return a.printPlan(w, w.Plan())
		}
	},
}

// checkWorkload rejects what no cluster accepts, which is usually a mistyped unit.
func checkWorkload(w capacity.Workload) error {
	const maxKey = 2*inboxlimits.MessageKeyBytes + inboxlimits.LabelBytes
	maxResult := fsm.InboxResultBytes.MaxAt(fsm.FeatureLevel)
	maxRetention := time.Duration(fsm.InboxRetention.MaxAt(fsm.FeatureLevel)) * time.Millisecond
	switch {
	case w.Retention < time.Second || w.Retention > maxRetention:
		return usagef("--retention is %v, must be at least 1s and at most %s", w.Retention, typed.InWords(maxRetention))
	case w.ResultRetention < 0 || w.ResultRetention > w.Retention:
		return usagef("--result-retention is %v, must be 0 to --retention (%v)", w.ResultRetention, w.Retention)
	case w.KeyBytes > maxKey:
		return usagef("--key-size is %d bytes, must be at most %d", w.KeyBytes, maxKey)
	case w.ResultBytes > maxResult:
		return usagef("--result-size is %d bytes, must be at most %s", w.ResultBytes, approximateSize(maxResult))
	}
	return nil
}

func (a *app) printPlan(w capacity.Workload, p capacity.Plan) error {
	clusters, notes := p.Clusters(fsm.FeatureLevel), planNotes(w, p)
	if a.output == "json" {
		f := fields{"messages_per_second": w.PerSecond, "retention_ms": w.Retention.Milliseconds(), "records": p.Records,
			"memory_bytes": p.Memory, "memory_used_bytes": p.MemoryUsed, "filter_bytes": p.Filters, "disk_bytes": p.Disk,
			"clusters": clusters, "evidence": evidenceFor(p.Records), "notes": notes}
		if clusters == 1 {
			f["settings"] = fields{"inbox_records": p.RecordQuota, "inbox_bytes": p.ByteQuota}
			f["command"] = quotaCommand(p)
		}
		return a.json(f)
	}
	a.printf("records  %s, at %s messages/s for %s\n",
		roughCount(p.Records), significant(w.PerSecond, 6), typed.InWords(w.Retention))
	a.printf("memory   %s per node; it uses about %s, including %s for the archive's filters\n",
		decimalSize(p.Memory), decimalSize(p.MemoryUsed), decimalSize(p.Filters))
	a.printf("disk     %s per node, without backups\n", decimalSize(p.Disk))
	if clusters == 1 {
		a.printf("\nOnce every node has that memory and disk space, set the quotas:\n  %s\n", quotaCommand(p))
	}
	for _, note := range notes {
		a.printf("\n%s\n", note)
	}
	return nil
}

func quotaCommand(p capacity.Plan) string {
	size := fmt.Sprintf("%.0fGiB", p.ByteQuota/(1<<30))
	if math.Mod(p.ByteQuota, 1<<30) != 0 {
		size = fmt.Sprintf("%.0fMiB", p.ByteQuota/(1<<20))
	}
	return fmt.Sprintf("kvclient settings set inbox_records=%.0f inbox_bytes=%s", p.RecordQuota, size)
}

// evidenceFor reports how a node with that many records was tested.
func evidenceFor(records float64) string {
	switch {
	case records <= capacity.MeasuredRecords:
		return "measured"
	case records <= capacity.EmulatedRecords:
		return "emulated"
	}
	return "untested"
}

// planNotes describes each limit and measurement that a plan exceeds.
func planNotes(w capacity.Workload, p capacity.Plan) []string {
	notes := []string{}
	if n := p.Clusters(fsm.FeatureLevel); n > 1 {
		notes = append(notes, fmt.Sprintf("With headroom, this exceeds one cluster's limit of %s records or %s. "+
			"Shorten a retention, or divide the messages among %s clusters.",
			roughCount(float64(fsm.InboxRecords.MaxAt(fsm.FeatureLevel))),
			approximateSize(fsm.InboxBytes.MaxAt(fsm.FeatureLevel)), roughCount(n)))
	} else if p.Clusters(fsm.GenerationsLevel-1) > 1 {
		notes = append(notes, fmt.Sprintf("These quotas require feature level %d.", fsm.GenerationsLevel))
	}
	if p.Records > capacity.MeasuredRecords {
		notes = append(notes, fmt.Sprintf("This is an extrapolation: %s records were measured, and %s were emulated.",
			roughCount(capacity.MeasuredRecords), roughCount(capacity.EmulatedRecords)))
	}
	if w.PerSecond > capacity.MeasuredRate {
		notes = append(notes, fmt.Sprintf("The rate exceeds the %d messages/s that were measured with a large inbox. "+
			"Test it on your hardware.", capacity.MeasuredRate))
	}
	return notes
}

func roughCount(n float64) string {
	if n < 1e6 {
		return fmt.Sprintf("%.0f", n)
	}
	return scaled(n/1e6, "million", "billion")
}

func decimalSize(bytes float64) string { return scaled(bytes, "bytes", "KB", "MB", "GB", "TB") }

// scaled formats n in the largest unit that fits. Each unit is 1,000 times the previous one.
func scaled(n float64, units ...string) string {
	for n >= 1000 && len(units) > 1 {
		n, units = n/1000, units[1:]
	}
	return significant(n, 3) + " " + units[0]
}

// significant rounds n to a number of significant digits, and formats it without an exponent.
func significant(n float64, digits int) string {
	n, _ = strconv.ParseFloat(strconv.FormatFloat(n, 'g', digits, 64), 64)
	return strconv.FormatFloat(n, 'f', -1, 64)
}
