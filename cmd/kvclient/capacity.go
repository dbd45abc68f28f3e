package main

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/server/capacity"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

var capacityCommand = &command{
	name: "capacity", summary: "Show what message rate fits the cluster, and raise the quotas to it.",
	details: "It reads every member's memory and disk space, and the size of the stored records. The flags describe\n" +
		"what the cluster cannot measure, such as message sizes while it is empty. Only --apply changes anything.\n" +
		"It never lowers a quota, and it changes nothing unless every member reports its size.\n" +
		"\n" +
		"With --rate alone, it needs no cluster, and estimates the quotas, memory and disk space for that rate.\n" +
		"With --apply, it changes nothing and exits with 7 if --rate, or even the lowest rate, does not fit.",
	examples: "kvclient capacity\nkvclient capacity --apply\nkvclient capacity --rate 200/s --retention 14d\n" +
		"kvclient capacity --rate 5M/day --result-size 2KiB --result-retention 1d --json\n",
	prepare: func(fs *pflag.FlagSet) runner {
		f := newWorkloadFlags(fs)
		apply := fs.Bool("apply", false, "raise the quotas to what the smallest member can hold")
		return func(ctx context.Context, a *app, _ []string) error {
			if err := f.parse(); err != nil {
				return err
			}
			if *apply || !f.given("rate") {
				return a.sizeCluster(ctx, f, *apply)
			}
			if err := checkWorkload(f.Workload); err != nil {
				return err
			}
			return a.printPlan(f.Workload, f.Plan())
		}
	},
}

// workloadFlags is a workload as the command line describes it.
type workloadFlags struct {
	capacity.Workload
	given          func(flag string) bool
	rate, httpRate string
	entities       uint64
}

func newWorkloadFlags(fs *pflag.FlagSet) *workloadFlags {
	f, defaults := &workloadFlags{given: fs.Changed}, fsm.DefaultSettings()
	fs.StringVar(&f.rate, "rate", "", "average `rate` of new messages of all consumers, such as 200/s, 12k/min or 5M/day")
	fs.DurationVar(&f.Retention, "retention", fromMs(defaults[fsm.InboxRetention]),
		"how long a completed message is deduplicated; a running cluster supplies the default")
	fs.StringVar(&f.httpRate, "http-rate", "", "average `rate` of HTTP writes with an Idempotency-Key")
	fs.DurationVar(&f.HTTPRetention, "http-retention", fromMs(defaults[fsm.HTTPRetention]),
		"how long an Idempotency-Key is retained; a running cluster supplies the default")
	fs.Uint64Var(&f.entities, "entities", 0, "`number` of entities that get a message within one entity retention")
	fs.Uint64Var(&f.KeyBytes, "key-size", capacity.TypicalKeyBytes,
		"average `size` of a message's key, plus its entity name and correlation label")
	fs.Uint64Var(&f.ResultBytes, "result-size", 0, "average `size` of a message's result, plus what its transaction reads")
	fs.Uint64Var(&f.TxnKeys, "txn-keys", 0,
		"`number` of keys in a message's transaction, which its record stores if authentication is enabled")
	fs.Uint64Var(&f.TxnKeyBytes, "txn-key-size", capacity.TypicalKeyBytes, "average `size` of a transaction's key")
	fs.DurationVar(&f.ResultRetention, "result-retention", 0, "how long a result is retained; 0 to follow --retention")
	fs.Uint64Var(&f.ResidentBytes, "resident-data", 0,
		"total `size` of the data in memory: keys, values, unfinished messages and dead letters")
	cli.Size(fs, "key-size", "result-size", "txn-key-size", "resident-data")
	return f
}

func fromMs(n uint64) time.Duration { return time.Duration(n) * time.Millisecond }

func (f *workloadFlags) parse() (err error) {
	if f.ResidentBytes > 0 && f.ResidentBytes < 1<<10 {
		return usagef("--resident-data is %d bytes; add a unit, such as %[1]dMiB or %[1]dGiB", f.ResidentBytes)
	}
	if f.given("txn-key-size") && !f.given("txn-keys") {
		return usagef("--txn-key-size requires --txn-keys")
	}
	f.Entities = float64(f.entities)
	if f.PerSecond, err = f.parseRate("rate", f.rate); err != nil {
		return err
	}
	if f.httpRate != "0" { // 0 plans no HTTP keys, although the cluster has some
		f.HTTPPerSecond, err = f.parseRate("http-rate", f.httpRate)
	}
	return err
}

// parseRate returns the value of a rate flag, or 0 if it was not given.
func (f *workloadFlags) parseRate(flag, text string) (float64, error) {
	if !f.given(flag) {
		return 0, nil
	}
	rate, err := typed.Rate(text)
	if err == nil {
		return rate, nil
	}
	if amount, period, ok := strings.Cut(text, "/"); ok {
		if _, periodErr := typed.Rate("1/" + period); periodErr != nil {
			return 0, usagef("--%s is %q, but %q is not a period; use s, min, h, day or week", flag, text, period)
		}
		if bytes, sizeErr := typed.Size(amount); sizeErr == nil && bytes > 0 {
			return 0, usagef("--%s is %q, but it counts messages, not bytes; use k or M, as in 12k/min", flag, text)
		}
	}
	return 0, usagef("--%s is %q, %w", flag, text, err)
}

// checkWorkload rejects what no cluster accepts, which is usually a mistyped unit.
func checkWorkload(w capacity.Workload) error {
	const maxKey = 2*inboxlimits.MessageKeyBytes + inboxlimits.LabelBytes
	maxResult := fsm.InboxResultBytes.MaxAt(fsm.FeatureLevel)
	maxRetention := fromMs(fsm.InboxRetention.MaxAt(fsm.FeatureLevel))
	maxHTTPRetention := fromMs(fsm.HTTPRetention.MaxAt(fsm.FeatureLevel))
	switch {
	case w.Retention < time.Second || w.Retention > maxRetention:
		return usagef("--retention is %v, must be at least 1s and at most %s", w.Retention, typed.InWords(maxRetention))
	case w.HTTPRetention < time.Minute || w.HTTPRetention > maxHTTPRetention:
		return usagef("--http-retention is %v, must be at least 1m and at most %s", w.HTTPRetention, typed.InWords(maxHTTPRetention))
	case w.ResultRetention < 0 || w.ResultRetention > w.Retention:
		return usagef("--result-retention is %v, must be 0 to --retention (%v)", w.ResultRetention, w.Retention)
	case w.KeyBytes > maxKey:
		return usagef("--key-size is %d bytes, must be at most %d", w.KeyBytes, maxKey)
	case w.ResultBytes > maxResult:
		return usagef("--result-size is %d bytes, must be at most %s", w.ResultBytes, approximateSize(maxResult))
	case w.TxnBytes() > float64(maxResult):
		return usagef("--txn-keys adds %s to a record, must add at most %s", capacity.Size(w.TxnBytes()), approximateSize(maxResult))
	}
	return nil
}

func (a *app) printPlan(w capacity.Workload, p capacity.Plan) error {
	clusters, notes := p.Clusters(), planNotes(w, p)
	reserved := capacity.Cluster{}.Need(capacity.Member{}, w).Disk
	if a.output == "json" {
		f := fields{"messages_per_second": w.PerSecond, "retention_ms": w.Retention.Milliseconds(), "records": p.Records,
			"memory_bytes": p.Memory, "memory_used_bytes": p.MemoryUsed, "filter_bytes": p.Filters, "disk_bytes": p.Disk,
			"clusters": clusters, "evidence": evidenceFor(p.Records), "notes": notes, "disk_reserved_bytes": math.Ceil(reserved),
			"record_bytes": uint64(p.RecordBytes())}
		if clusters == 1 {
			f["settings"], f["command"] = byName(planQuotas(p)), quotaCommand(planQuotas(p))
		}
		return a.json(f)
	}
	a.printf("records  %s, at %s\n", capacity.Count(p.Records), describeRates(w))
	a.printf("memory   %s per node; it uses about %s, including %s for the archive's filters\n",
		capacity.Size(p.Memory), capacity.Size(p.MemoryUsed), capacity.Size(p.Filters))
	a.printf("disk     %s per node, without backups; %s with full quotas and space to catch up\n",
		capacity.Size(p.Disk), capacity.Size(reserved))
	a.printf("record   %.0f bytes, %s\n", p.RecordBytes(), describeSizes(w))
	if clusters == 1 {
		a.printf("\nOnce every node has that memory and disk space, set the quotas:\n  %s\n", quotaCommand(planQuotas(p)))
	}
	if note := unplanned(w); note != "" {
		notes = append(notes, note)
	}
	for _, note := range notes {
		a.printf("\n%s\n", note)
	}
	return nil
}

// describeSizes returns the assumptions behind the estimated size of a record.
func describeSizes(w capacity.Workload) string {
	txn := "no transaction keys (--txn-keys)"
	if w.TxnKeys > 0 {
		txn = fmt.Sprintf("%d x %d bytes of transaction keys, with authentication", w.TxnKeys, w.TxnKeyBytes)
	}
	return fmt.Sprintf("assuming %d-byte message keys, %d-byte results and %s", w.KeyBytes, w.ResultBytes, txn)
}

// describeRates returns a phrase such as "200 messages/s for 14 days".
func describeRates(w capacity.Workload) string {
	var parts []string
	if w.PerSecond > 0 || w.HTTPPerSecond == 0 {
		parts = append(parts, fmt.Sprintf("%s messages/s for %s", capacity.Significant(w.PerSecond, 6), typed.InWords(w.Retention)))
	}
	if w.HTTPPerSecond > 0 {
		parts = append(parts, fmt.Sprintf("%s HTTP keys/s for %s", capacity.Significant(w.HTTPPerSecond, 3), typed.InWords(w.HTTPRetention)))
	}
	return strings.Join(parts, " and ")
}

// planQuotas returns the quotas that a plan uses. It leaves the optional per-consumer quotas off.
func planQuotas(p capacity.Plan) (changes []fsm.Change) {
	for _, s := range capacity.PlannedQuotas() {
		if value := p.Quota(s); value > 0 && fsm.DefaultSettings()[s] > 0 {
			changes = append(changes, fsm.Change{Setting: s, Value: uint64(value)})
		}
	}
	return changes
}

func byName(changes []fsm.Change) map[string]uint64 {
	values := map[string]uint64{}
	for _, c := range changes {
		values[capacity.Name(c.Setting)] = c.Value
	}
	return values
}

// quotaCommand returns the command that sets the quotas. Planned sizes are multiples of 1 MiB.
func quotaCommand(changes []fsm.Change) string {
	command := "kvclient settings set"
	for _, c := range changes {
		name := capacity.Name(c.Setting)
		switch {
		case !strings.HasSuffix(name, "_bytes"):
			command += fmt.Sprintf(" %s=%d", name, c.Value)
		case c.Value%(1<<30) == 0:
			command += fmt.Sprintf(" %s=%dGiB", name, c.Value>>30)
		default:
			command += fmt.Sprintf(" %s=%dMiB", name, c.Value>>20)
		}
	}
	return command
}

// unplanned says which features a workload leaves out, although they have quotas of their own.
func unplanned(w capacity.Workload) string {
	var missing []string
	if w.HTTPPerSecond == 0 {
		missing = append(missing, "HTTP idempotency keys (--http-rate)")
	}
	if w.Entities == 0 {
		missing = append(missing, "entities (--entities)")
	}
	if len(missing) == 0 {
		return ""
	}
	return "This does not include " + strings.Join(missing, " or ") + "."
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
	if n := p.Clusters(); n > 1 {
		notes = append(notes, fmt.Sprintf("With headroom, this exceeds one cluster's limit of %s records, %s or %s entities. "+
			"Shorten a retention, or divide the messages among %s clusters.",
			capacity.Count(float64(fsm.InboxRecords.MaxAt(fsm.FeatureLevel))),
			approximateSize(fsm.InboxBytes.MaxAt(fsm.FeatureLevel)),
			capacity.Count(float64(fsm.InboxEntities.MaxAt(fsm.FeatureLevel))), capacity.Count(n)))
	}
	if p.Records > capacity.MeasuredRecords {
		notes = append(notes, fmt.Sprintf("This is an extrapolation: %s records were measured, and %s were emulated.",
			capacity.Count(capacity.MeasuredRecords), capacity.Count(capacity.EmulatedRecords)))
	}
	if w.PerSecond+w.HTTPPerSecond > capacity.MeasuredRate {
		notes = append(notes, fmt.Sprintf("The rate exceeds the %d messages/s that were measured with a large inbox. "+
			"Test it on your hardware.", capacity.MeasuredRate))
	}
	return notes
}
