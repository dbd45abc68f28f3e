package main

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/server/capacity"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// sizedNode returns the status of a member that has a machine of its own.
func sizedNode(id string, memory, disk uint64) *kvoncev1.StatusResponse {
	return &kvoncev1.StatusResponse{NodeId: id, FeatureLevel: fsm.FeatureLevel, Incarnation: []byte("a"),
		Members: []*kvoncev1.Member{{Id: "n1"}, {Id: "n2"}},
		Storage: &kvoncev1.Storage{DiskFreeBytes: disk, DiskTotalBytes: disk},
		Sizing:  &kvoncev1.Sizing{MemoryLimitBytes: memory, HostMemoryBytes: 64e9, HostId: id, DiskId: id}}
}

// shippedSurvey returns a survey of an empty cluster with the quotas of deploy/kvnode.yaml.
func shippedSurvey(nodes ...*kvoncev1.StatusResponse) *survey {
	s := newSurvey(nodes)
	s.Settings = fsm.DefaultSettings()
	for setting, value := range map[fsm.Setting]uint64{fsm.KeySpaceBytes: 384 << 20, fsm.TotalAnswerBytes: 64 << 20,
		fsm.InboxMemoryBytes: 224 << 20, fsm.InboxEntities: 250_000, fsm.InboxRecords: 12e6, fsm.InboxBytes: 4 << 30,
		fsm.HTTPKeyRecords: 4e6, fsm.HTTPKeyBytes: 1536 << 20, fsm.MaxClients: 50_000, fsm.MaxTombstones: 100_000} {
		s.Settings[setting] = value
	}
	return s
}

func tryFit(t *testing.T, s *survey, flags ...string) (*clusterFit, error) {
	fs := cli.NewFlagSet("")
	f := newWorkloadFlags(fs)
	require.NoError(t, cli.Parse(fs, flags))
	require.NoError(t, f.parse())
	return s.fit(f)
}

func mustFit(t *testing.T, s *survey, flags ...string) *clusterFit {
	fit, err := tryFit(t, s, flags...)
	require.NoError(t, err)
	for _, m := range fit.Members {
		if need := fit.Need(m, fit.workload()); fit.hardware.Rate > 0 {
			require.LessOrEqual(t, need.Memory, m.Memory)
			require.LessOrEqual(t, need.Disk, m.Disk)
		}
	}
	return fit
}

func TestSmallestMemberLimitsTheRate(t *testing.T) {
	fit := mustFit(t, shippedSurvey(sizedNode("n1", 8e9, 500e9), sizedNode("n2", 8e9, 100e9)))
	require.Equal(t, capacity.Limit{Rate: 240, Resource: "disk", Member: "n2"}, fit.hardware)
	require.Equal(t, capacity.Limit{Rate: 9.9, Resource: "inbox_records"}, fit.quota)
	require.Equal(t, "kvclient settings set inbox_records=380000000 inbox_bytes=71GiB", quotaCommand(fit.raises))

	fit = mustFit(t, shippedSurvey(sizedNode("n1", 1843<<20, 500e9), sizedNode("n2", 8e9, 100e9)))
	require.Equal(t, "the memory of n1", describeLimit(fit.hardware))

	fit = mustFit(t, shippedSurvey(sizedNode("n1", 1843<<20, 10<<30)))
	require.Greater(t, fit.hardware.Rate, fit.quota.Rate, "the shipped quotas fit the documented hardware")

	fit = mustFit(t, shippedSurvey(sizedNode("n1", 8e9, 1e9)))
	require.Empty(t, fit.raises)
	require.Contains(t, fit.notes()[0], "No rate fits the disk of n1")
}

func TestRegistrationsOfShortProcessesAreAccountedFor(t *testing.T) {
	s := shippedSurvey(sizedNode("n1", 8e9, 100e9))
	shipped := mustFit(t, s)
	require.EqualValues(t, 160, shipped.fields()["processes_per_second"])
	require.Contains(t, doctest.Read(t, "docs/operations/capacity.md"), "160 such processes per second")
	shippedResident := shipped.Need(s.Members[0], shipped.workload()).Resident

	s.Settings[fsm.MaxClients] += 1_000_000
	s.Settings[fsm.MaxTombstones] += 1_000_000
	raised := mustFit(t, s)
	require.EqualValues(t, 3500, raised.fields()["processes_per_second"])
	require.InDelta(t, shippedResident+680e6, raised.Need(s.Members[0], raised.workload()).Resident, 1)

	s.Settings[fsm.MaxClientsPerUser] = 600
	require.EqualValues(t, 2, mustFit(t, s).fields()["processes_per_second"])
}

func TestSharedHardwareAndLocalBackupsLowerTheRate(t *testing.T) {
	rate := func(change func(*kvoncev1.StatusResponse)) float64 {
		nodes := []*kvoncev1.StatusResponse{sizedNode("n1", 8e9, 200e9), sizedNode("n2", 8e9, 200e9)}
		change(nodes[0])
		change(nodes[1])
		return mustFit(t, shippedSurvey(nodes...)).hardware.Rate
	}
	alone := rate(func(*kvoncev1.StatusResponse) {})
	for name, change := range map[string]func(*kvoncev1.StatusResponse){
		"one disk":          func(s *kvoncev1.StatusResponse) { s.Sizing.DiskId = "same" },
		"one machine":       func(s *kvoncev1.StatusResponse) { s.Sizing.HostId, s.Sizing.HostMemoryBytes = "same", 5e9 },
		"scheduled backups": func(s *kvoncev1.StatusResponse) { s.Sizing.LocalBackupFiles = 25 },
		"continuous backup": func(s *kvoncev1.StatusResponse) { s.Sizing.LocalBackupRetentionMs = 7 * 86_400_000 },
		"a larger archive":  func(s *kvoncev1.StatusResponse) { s.Storage.ArchiveRecords, s.Storage.ArchiveDiskBytes = 1e6, 300e6 },
	} {
		require.InDelta(t, 0.3*alone, rate(change), 0.29*alone, name)
	}
	require.Equal(t, alone, rate(func(s *kvoncev1.StatusResponse) {
		s.Storage.DiskFreeBytes, s.Storage.ArchiveDiskBytes, s.Sizing.LocalBackupBytes = 100e9, 60e9, 40e9
	}), "a node's own files do not count twice")
}

func TestRaisedQuotasKeepMeasuredTrafficBelowTheWarning(t *testing.T) {
	s := shippedSurvey(sizedNode("n1", 32e9, 500e9))
	s.Settings[fsm.InboxConsumerRecords], s.Settings[fsm.HTTPKeyBytes] = 5e6, 8<<40
	s.retention, s.entityRetention = 24*time.Hour, 48*time.Hour
	s.used = map[fsm.Setting]float64{fsm.InboxRecords: 15_000, fsm.InboxBytes: 10_000*900 + 5000*600,
		fsm.HTTPKeyRecords: 5000, fsm.HTTPKeyBytes: 5000 * 600, fsm.InboxEntities: 1000, fsm.InboxConsumerRecords: 8000}
	fit := mustFit(t, s)
	require.Equal(t, "inbox_entities", fit.quota.Resource)

	raised, messages := byName(fit.raises), fit.hardware.Rate*86400
	require.Len(t, raised, 5, "a quota that is high enough or unlimited stays as it is")
	for name, used := range map[string]float64{"inbox_records": 1.5 * messages, "inbox_bytes": 1200 * messages,
		"http_key_records": 0.5 * messages, "inbox_entities": 0.2 * messages, "inbox_consumer_records": 0.8 * messages} {
		require.InDelta(t, 0.74, used/float64(raised[name]), 0.059, name)
	}
	require.Greater(t, mustFit(t, s, "--entities=1000").hardware.Rate, fit.hardware.Rate)
}

func TestClusterWithOnlyHTTPKeysIsSizedForThem(t *testing.T) {
	s := shippedSurvey(sizedNode("n1", 8e9, 100e9))
	s.used = map[fsm.Setting]float64{fsm.InboxRecords: 5000, fsm.InboxBytes: 2e6, fsm.HTTPKeyRecords: 5000, fsm.HTTPKeyBytes: 2e6}
	fit := mustFit(t, s)
	require.Regexp(t, `^\d+ HTTP keys/s for `, describeRates(fit.workload()))
	require.Less(t, fit.hardware.Rate*86400, 0.8*float64(byName(fit.raises)["http_key_records"]))
}

func TestFlagsDescribeTheWorkloadOfAnEmptyCluster(t *testing.T) {
	s := shippedSurvey(sizedNode("n1", 8e9, 100e9))
	plain := mustFit(t, s).hardware.Rate
	require.InEpsilon(t, 14*plain, mustFit(t, s, "--retention=1d").hardware.Rate, 0.1)
	require.Less(t, mustFit(t, s, "--result-size=1KiB").hardware.Rate, plain/10)
	raised := byName(mustFit(t, s, "--http-rate=100/s", "--entities=1000000").raises)
	require.Less(t, 100*86400.0, 0.8*float64(raised["http_key_records"]))
	require.Less(t, 1e6, 0.8*float64(raised["inbox_entities"]))

	_, err := tryFit(t, s, "--rate=500/s")
	require.Equal(t, exitLimit, exitCode(err))
	require.ErrorContains(t, err, "the disk of n1 allows 240 messages/s; no quota was changed")
}

func TestByteQuotasFitTheSmallestDiskUntilRecordsAreMeasured(t *testing.T) {
	const disk = 67.5e9
	s := shippedSurvey(sizedNode("n1", 8e9, 500e9), sizedNode("n2", 8e9, disk))
	s.Settings[fsm.InboxConsumerBytes] = 1 << 30
	fit := mustFit(t, s)
	for _, name := range []string{"inbox_bytes", "inbox_consumer_bytes"} {
		quota := float64(byName(fit.raises)[name])
		withLargeResults := capacity.Disk(capacity.Archive(quota/2400, quota), 0)
		require.Less(t, withLargeResults, disk, name)
		require.Greater(t, withLargeResults, 0.8*disk, name)
	}
	require.Regexp(t, "disk of n2 can hold.* allow 110 messages/s", fit.notes())

	s.Settings[fsm.InboxBytes] = 64 << 30
	require.NotContains(t, byName(mustFit(t, s).raises), "inbox_bytes", "the cap must not lower a quota")

	s.used = map[fsm.Setting]float64{fsm.InboxRecords: minSample, fsm.InboxBytes: minSample * 335}
	fit = mustFit(t, s)
	require.Greater(t, float64(byName(fit.raises)["inbox_bytes"]), disk, "small records take less space than they count")
	require.NotRegexp(t, "can hold", fit.notes())
}

func TestHardwareFromAnEstimateFitsItsRate(t *testing.T) {
	for _, workload := range []string{"--rate=10/s", "--rate=3000/s", "--rate=200/s --http-rate=50/s --entities=5000000"} {
		flags := strings.Fields(workload + " --resident-data=1GiB")
		p := planFor(t, flags...)
		mustFit(t, shippedSurvey(sizedNode("n1", uint64(hostMemoryShare*p.Memory), uint64(1.001*p.DiskReserved))), flags...)
	}
}

func TestSizingRequiresEveryMember(t *testing.T) {
	for want, change := range map[string]func(*nodeStatus){
		"n2 is unreachable":               func(s *nodeStatus) { s.response, s.err = nil, errors.New("refused") },
		"n2 reports no size":              func(s *nodeStatus) { s.response.Sizing = nil },
		"reports no size":                 func(s *nodeStatus) { s.response.Storage.DiskTotalBytes = 0 },
		"is in a different cluster":       func(s *nodeStatus) { s.response.Incarnation = []byte("b") },
		"requires the monitor permission": func(s *nodeStatus) { s.response.Restricted = true },
	} {
		all := []nodeStatus{{id: "n1", response: sizedNode("n1", 8e9, 100e9)}, {id: "n2", response: sizedNode("n2", 8e9, 100e9)}}
		change(&all[1])
		statuses, err := memberStatuses(all)
		if err == nil {
			err = checkSizes(statuses)
		}
		require.ErrorContains(t, err, want)
	}
}

func TestCapacityReportsTrafficAndDataThatDoNotFit(t *testing.T) {
	const retention = 14 * 86400
	report := func(output string, stored, projected uint64) string {
		// n1 has just restarted, so it has no projection.
		nodes := []*kvoncev1.StatusResponse{sizedNode("n1", 1843<<20, 10<<30), sizedNode("n2", 1843<<20, 10<<30)}
		for i, node := range nodes {
			node.Sizing.Quotas = []*kvoncev1.QuotaUsage{{Name: "inbox_records", Used: stored, Projected: uint64(i) * projected},
				{Name: "inbox_bytes", Used: 340 * stored, Projected: uint64(i) * 340 * projected}}
		}
		var out strings.Builder
		a := &app{output: output, stdout: &cli.Output{Writer: &out}}
		require.NoError(t, a.printFit(mustFit(t, shippedSurvey(nodes...))))
		return out.String()
	}
	require.NotContains(t, report("text", 5000, 5*retention), "not fit")
	require.Regexp(t, `"exceeded": ?\[\]`, report("json", 5000, 5*retention))

	busy := report("text", 5000, 100*retention)
	require.Regexp(t, `current traffic does not fit.* inbox_records to 121 million.*capacity --rate 100/s`, busy)
	require.NotContains(t, busy, "stored data does not fit")

	full := report("text", 30e6, 0)
	require.Regexp(t, `stored data does not fit.* 30 million of inbox_records`, full)
	require.NotContains(t, full, "traffic does not fit")
	require.Regexp(t, `(?s)"by": ?"data".*"fits": ?true`, report("json", 30e6, 0))
}

func TestCapacityAndStatusNameTheSameFirstQuota(t *testing.T) {
	const forecast = "at its recent growth, quota key_space_bytes will be full in 59 minutes"
	n1, n2 := sizedNode("n1", 8e9, 100e9), sizedNode("n2", 8e9, 100e9)
	n2.Warnings = []*kvoncev1.Warning{{Name: "disk_full_soon"}, {Name: "key_space_bytes_full_soon", Message: forecast},
		{Name: "inbox_records_projected"}}
	fit := mustFit(t, shippedSurvey(n1, n2))

	a, text := listingApp(t, "plain")
	require.NoError(t, a.printFit(fit))
	require.Contains(t, text.String(), "quotas  key_space_bytes fills first")
	require.Contains(t, text.String(), "inbox_records allows 9.9 messages/s")
	require.Contains(t, text.String(), forecast)
	require.Equal(t, "key_space_bytes", fit.fields()["first_quota"].(fields)["name"])
}
