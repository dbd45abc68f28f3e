package main

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strings"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/capacity"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

// minSample is the number of records from which a cluster's data describes its workload. Fewer are
// probably left from a trial.
const minSample = 1000

// sizeCluster reports what fits a running cluster, and optionally raises its quotas.
func (a *app) sizeCluster(ctx context.Context, f *workloadFlags, apply bool) error {
	if err := f.checkWithoutCluster(); err != nil {
		return err
	}
	err := a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		if apply {
			// Settings come from the connected node's local state. A linearizable read brings that up to
			// date, so that an outdated value cannot make a lower quota look like a raise.
			if _, err := c.Inbox().Stats(ctx); err != nil {
				return err
			}
		}
		s, err := surveyCluster(ctx, c, a.endpoints)
		if err != nil {
			return err
		}
		fit, err := s.fit(f)
		if err != nil {
			return err
		}
		if apply && fit.hardware.Rate == 0 {
			return doesNotFit("no rate fits %s", describeLimit(fit.hardware))
		}
		if apply && len(fit.raises) > 0 {
			if _, err := c.SetSettings(ctx, byName(fit.raises)); err != nil {
				return err
			}
			fit.applied = true
		}
		return a.printFit(fit)
	})
	if !apply && exitCode(err) == exitUnavailable {
		a.hint("to estimate a size without a cluster, give a rate, such as --rate 200/s")
	}
	return err
}

// checkWithoutCluster checks what does not depend on the cluster's retention.
func (f *workloadFlags) checkWithoutCluster() error {
	w := f.Workload
	if !f.given("retention") {
		w.ResultRetention = 0
	}
	return checkWorkload(w)
}

// traffic is a workload whose rate is still open.
type traffic struct {
	fixed capacity.Workload
	// The messages per second, HTTP keys per second and entities for a rate of 1, which traffic.at
	// multiplies by the rate.
	messages, httpKeys, entities float64
	measured                     bool
}

func (t traffic) at(rate float64) capacity.Workload {
	w := t.fixed
	w.PerSecond = rate * t.messages
	w.HTTPPerSecond += rate * t.httpKeys
	w.Entities = max(w.Entities, rate*t.entities)
	return w
}

// traffic combines the flags with the cluster's settings and data.
func (s *survey) traffic(f *workloadFlags) traffic {
	t := traffic{fixed: f.Workload, messages: 1, measured: s.used[fsm.InboxRecords] >= minSample}
	w := &t.fixed
	if !f.given("retention") {
		w.Retention = fromMs(s.Settings[fsm.InboxRetention])
		if t.measured {
			w.Retention = cmp.Or(s.retention, w.Retention)
		}
	}
	if !f.given("http-retention") {
		w.HTTPRetention = fromMs(s.Settings[fsm.HTTPRetention])
	}
	resident := s.used[fsm.KeySpaceBytes] + s.used[fsm.InboxMemoryBytes] + s.used[fsm.TotalAnswerBytes]
	resident += capacity.ClientBytes * s.used[fsm.MaxClients]
	w.ResidentBytes = max(w.ResidentBytes, uint64(resident))
	if t.measured {
		s.measure(&t, f)
	}
	return t
}

// measure takes the sizes and the proportions of the traffic from the stored records. In a young
// cluster, whatever has the longer retention has not reached its final share, so it is scaled up.
func (s *survey) measure(t *traffic, f *workloadFlags) {
	w, keys := &t.fixed, s.used[fsm.HTTPKeyRecords]
	messages := s.used[fsm.InboxRecords] - keys
	w.HTTPRecordBytes = s.used[fsm.HTTPKeyBytes] / max(1, keys)
	w.Entities = max(w.Entities, s.used[fsm.InboxEntities])
	if messages == 0 {
		switch {
		case f.given("http-rate"):
		case f.given("rate"):
			w.HTTPPerSecond = keys / w.HTTPRetention.Seconds()
		default:
			t.messages, t.httpKeys = 0, 1
		}
		return
	}
	w.RecordBytes = (s.used[fsm.InboxBytes] - s.used[fsm.HTTPKeyBytes]) / messages
	// The largest consumer is sampled less often than the totals, so it may be missing.
	w.ConsumerShare = min(1, max(s.used[fsm.InboxConsumerRecords]/messages,
		s.used[fsm.InboxConsumerBytes]/(w.RecordBytes*messages)))
	if !f.given("http-rate") {
		t.httpKeys = keys / messages * max(w.Retention, w.HTTPRetention).Seconds() / w.HTTPRetention.Seconds()
	}
	if !f.given("entities") {
		t.entities = s.used[fsm.InboxEntities] / messages * max(w.Retention, s.entityRetention).Seconds()
	}
}

// clusterFit is the result of sizing a running cluster.
type clusterFit struct {
	*survey
	traffic traffic
	// hardware is the highest rate that fits, and quota is the highest that the current quotas allow.
	hardware, quota capacity.Limit
	raises          []fsm.Change
	applied         bool
	capNote         string // explains why inbox_bytes stays below the plan, if it does
}

func (s *survey) fit(f *workloadFlags) (*clusterFit, error) {
	t := s.traffic(f)
	if err := checkWorkload(t.fixed); err != nil {
		return nil, err
	}
	s.ResidentQuotas = !f.given("resident-data")
	fit := &clusterFit{survey: s, traffic: t, hardware: s.Fit(t.at), quota: s.FirstQuota(t.at)}
	if f.PerSecond > fit.hardware.Rate {
		return nil, doesNotFit("%s do not fit, because %s allows %s messages/s", describeRates(t.at(f.PerSecond)),
			describeLimit(fit.hardware), capacity.Significant(capacity.RoundDown(fit.hardware.Rate), 2))
	}
	fit.hardware.Rate = max(f.PerSecond, capacity.RoundDown(fit.hardware.Rate))
	fit.quota.Rate = capacity.RoundDown(fit.quota.Rate)
	if fit.hardware.Rate > 0 {
		fit.chooseRaises()
	}
	return fit, nil
}

// chooseRaises lets a quota exceed a disk only once the records are known to be small enough.
func (f *clusterFit) chooseRaises() {
	p := f.workload().Plan()
	maxBytes, member := f.SafeBytes(f.workload())
	if f.traffic.measured {
		maxBytes = math.Inf(1)
	}
	f.raises = f.Raises(p, maxBytes)
	if p.Quota(fsm.InboxBytes) <= max(maxBytes, float64(f.Settings[fsm.InboxBytes])) {
		return
	}
	raised := f.Cluster
	for _, c := range f.raises {
		raised.Settings[c.Setting] = c.Value
	}
	rate := min(f.hardware.Rate, capacity.RoundDown(raised.FirstQuota(f.traffic.at).Rate))
	f.capNote = fmt.Sprintf("Until records are measured, inbox_bytes is not raised above %s, which the disk of %s can hold "+
		"even with large results. The quotas then allow %s. Run this command again once the cluster has %d records.",
		capacity.Amount("inbox_bytes", maxBytes), member, describeRates(f.traffic.at(rate)), minSample)
}

func doesNotFit(format string, args ...any) error {
	return &exitError{code: exitLimit,
		error: fmt.Errorf(format+"; no quota was changed; for details, run it without --rate and --apply", args...)}
}

// workload returns the largest workload that fits.
func (f *clusterFit) workload() capacity.Workload { return f.traffic.at(f.hardware.Rate) }

func describeLimit(l capacity.Limit) string {
	if l.Member == "" {
		return "the maximum of " + l.Resource
	}
	return fmt.Sprintf("the %s of %s", l.Resource, l.Member)
}

// recordBytes returns the average counted size of a record in the plan.
func (f *clusterFit) recordBytes() float64 {
	return f.traffic.at(max(1, f.hardware.Rate)).Plan().RecordBytes()
}

// notes lists the assumptions and risks that the operator should know of.
func (f *clusterFit) notes() []string {
	if f.hardware.Rate == 0 {
		return []string{fmt.Sprintf("No rate fits %s. Add space, or plan less data.", describeLimit(f.hardware))}
	}
	w := f.workload()
	notes := append(f.excessNotes(), planNotes(w, w.Plan())...)
	add := func(applies bool, format string, args ...any) {
		if applies {
			notes = append(notes, fmt.Sprintf(format, args...))
		}
	}
	add(f.firstQuota() != f.quota.Resource, "The cluster warns: %s.", f.quotaWarning.GetMessage())
	add(f.capNote != "", "%s", f.capNote)
	add(f.quota.Rate > quotaExcess*f.hardware.Rate,
		"The quotas allow more than fits, so %s may fill first. This command never lowers a quota.", describeLimit(f.hardware))
	reserved := f.ResidentQuota(w)
	for _, m := range f.Members {
		reserved = min(reserved, f.Need(m, w).Resident)
	}
	add(reserved < f.ResidentQuota(w), "The plan has room for %s of resident data, but key_space_bytes and the other "+
		"quotas for it allow %s.", capacity.Size(reserved), capacity.Size(f.ResidentQuota(w)))
	actual := cmp.Or(f.retention, fromMs(f.Settings[fsm.InboxRetention]))
	add(w.Retention < actual, "The cluster's retention is %s. This command does not shorten it.", typed.InWords(actual))
	add(f.traffic.entities > 0, "This assumes that the number of entities grows with the messages. If it is fixed, give --entities.")
	add(unplanned(w) != "", "%s", unplanned(w))
	return notes
}

// quotaExcess is more than the headroom and the rounding of the quotas that --apply sets.
const quotaExcess = 1.6

func (a *app) printFit(f *clusterFit) error {
	if a.output == "json" {
		return a.json(f.fields())
	}
	var rows [][]string
	for _, m := range f.Members {
		need := f.Need(m, f.workload())
		rows = append(rows, []string{m.ID, capacity.Size(m.Memory), capacity.Size(need.Memory), capacity.Size(m.Disk),
			capacity.Size(need.Disk), capacity.Size(need.CatchUp), capacity.Size(need.Backups)})
	}
	if err := a.table("NODE MEMORY MEMORY-NEEDED DISK DISK-NEEDED FOR-CATCH-UP FOR-BACKUPS", rows); err != nil {
		return err
	}
	source := describeSizes(f.traffic.fixed) + ", because the cluster has too few records"
	if f.traffic.measured {
		source = fmt.Sprintf("based on %s stored records", capacity.Count(f.used[fsm.InboxRecords]))
	}
	a.printf("\nrecord  %.0f bytes, %s\n", f.recordBytes(), source)
	if f.hardware.Rate > 0 { // otherwise a note says so
		a.printf("fits    %s, limited by %s\n", describeRates(f.workload()), describeLimit(f.hardware))
		for _, e := range f.excesses() {
			a.printf("        the cluster's %s already exceeds this; see below\n", e.By)
		}
	}
	a.printQuotas(f)
	a.printClients(f)
	a.printRaises(f)
	for _, note := range f.notes() {
		a.printf("\n%s\n", note)
	}
	return nil
}

// firstQuota returns the quota that fills first. The plan covers only the quotas that depend on the
// rate of messages, so a warning about what the cluster really stores takes precedence.
func (f *clusterFit) firstQuota() string { return cmp.Or(quotaOf(f.quotaWarning), f.quota.Resource) }

func (a *app) printQuotas(f *clusterFit) {
	allowed := describeRates(f.traffic.at(f.quota.Rate))
	switch first := f.firstQuota(); {
	case first != f.quota.Resource:
		a.printf("quotas  %s fills first; see below\n", first)
		a.printf("        %s allows %s\n", f.quota.Resource, allowed)
	case f.quota.Rate == 0:
		a.printf("quotas  %s is too low at any rate\n", first)
	default:
		a.printf("quotas  %s fills first, at %s\n", first, allowed)
	}
}

func (a *app) printClients(f *clusterFit) {
	a.printf("clients %s of %s are registered; %s allows %s short SDK processes/s\n",
		capacity.Count(f.used[fsm.MaxClients]), capacity.Count(float64(f.Settings[fsm.MaxClients])),
		capacity.Name(f.ClientLimit()), capacity.Significant(capacity.RoundDown(f.ProcessRate()), 2))
}

func (a *app) printRaises(f *clusterFit) {
	var lines strings.Builder
	for _, c := range f.raises {
		name := capacity.Name(c.Setting)
		fmt.Fprintf(&lines, "  %s from %s to %s\n", name,
			capacity.Amount(name, float64(f.Settings[c.Setting])), capacity.Amount(name, float64(c.Value)))
	}
	switch {
	case len(f.raises) == 0:
		a.print("\nThere is no quota to raise.\n")
	case f.applied:
		a.printf("\nRaised:\n%s", lines.String())
	default:
		a.printf("\nWith --apply, this command raises:\n%s", lines.String())
	}
}

func (f *clusterFit) fields() fields {
	w := f.workload()
	var members []fields
	for _, m := range f.Members {
		need := f.Need(m, w)
		members = append(members, fields{"node": m.ID, "memory_bytes": uint64(m.Memory), "disk_bytes": uint64(m.Disk),
			"memory_needed_bytes": uint64(need.Memory), "disk_needed_bytes": uint64(need.Disk),
			"catch_up_bytes": uint64(need.CatchUp), "backup_bytes": uint64(need.Backups)})
	}
	allowed := f.traffic.at(f.quota.Rate)
	return fields{"members": members, "record_bytes": uint64(f.recordBytes()), "measured": f.traffic.measured,
		"messages_per_second": w.PerSecond, "http_keys_per_second": w.HTTPPerSecond, "entities": uint64(w.Entities),
		"retention_ms": w.Retention.Milliseconds(), "http_retention_ms": w.HTTPRetention.Milliseconds(),
		"limited_by": fields{"resource": f.hardware.Resource, "node": f.hardware.Member},
		"first_quota": fields{"name": f.firstQuota(), "messages_per_second": allowed.PerSecond,
			"http_keys_per_second": allowed.HTTPPerSecond},
		"settings": byName(f.raises), "fits": f.hardware.Rate > 0, "applied": f.applied, "notes": f.notes(),
		"exceeded": f.excesses(), "processes_per_second": capacity.RoundDown(f.ProcessRate())}
}
