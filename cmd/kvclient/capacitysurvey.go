package main

import (
	"context"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/capacity"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// sizeWait is how long a new cluster gets to measure itself.
	sizeWait                   = 2 * time.Second
	codeNotAllowed client.Code = "NOT_ALLOWED"
	// hostMemoryShare is the part of a machine's memory that nodes use by default.
	hostMemoryShare = 0.9
	// minArchiveSample is the number of records from which an archive's fixed costs are negligible.
	minArchiveSample = 1_000_000
)

// survey is what the members have reported about their size and the cluster's data.
type survey struct {
	capacity.Cluster
	used                       map[fsm.Setting]float64
	projected                  map[fsm.Setting]float64 // the usage that the current traffic leads to
	retention, entityRetention time.Duration           // 0 if there are no records or no entities
	quotaWarning               *kvoncev1.Warning       // the most urgent one, or nil
}

// surveyCluster fails unless every member reports its size.
func surveyCluster(ctx context.Context, c *client.Client, endpoints []string) (*survey, error) {
	statuses, err := awaitSizes(ctx, c, endpoints)
	if err != nil {
		return nil, err
	}
	settings, err := c.Settings(ctx)
	if err != nil {
		return nil, err
	}
	s := newSurvey(statuses)
	for _, info := range settings {
		if setting, ok := fsm.SettingByName(info.GetName()); ok {
			s.Settings[setting] = info.GetValue()
		}
	}
	return s, nil
}

func awaitSizes(ctx context.Context, c *client.Client, endpoints []string) ([]*kvoncev1.StatusResponse, error) {
	for start := time.Now(); ; {
		all, err := collectStatus(ctx, c, endpoints)
		if err != nil {
			return nil, err
		}
		statuses, err := memberStatuses(all)
		if err != nil {
			return nil, err
		}
		if err = checkSizes(statuses); err == nil || time.Since(start) > sizeWait {
			return statuses, err
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return nil, err
		}
	}
}

func cannotSize(code client.Code, format string, args ...any) error {
	return failure("capacity", code, client.NotApplied, format+"; no quota was changed", args...)
}

// memberStatuses returns the status of each member.
func memberStatuses(all []nodeStatus) (statuses []*kvoncev1.StatusResponse, _ error) {
	clusterID := majorityClusterID(all)
	for _, s := range all {
		if id := string(s.response.GetIncarnation()); id != "" && id != clusterID {
			return nil, cannotSize(codeDegraded, "%s at %s is in a different cluster", s.id, s.endpoint)
		}
		if s.response.GetRestricted() {
			return nil, cannotSize(codeNotAllowed, "reading the size of %s requires the monitor permission", s.id)
		}
	}
	for _, m := range membersOf(all) {
		i := slices.IndexFunc(all, func(s nodeStatus) bool { return s.err == nil && s.id == m.GetId() })
		if i < 0 {
			return nil, cannotSize(codeDegraded, "%s is unreachable at %q, and it may be the smallest member%s",
				m.GetId(), m.GetClientAddress(), whyNotThroughAnother(all, m.GetId()))
		}
		statuses = append(statuses, all[i].response)
	}
	if len(statuses) == 0 {
		return nil, cannotSize(client.CodeUnavailable, "no member is reachable")
	}
	return statuses, nil
}

func whyNotThroughAnother(all []nodeStatus, id string) string {
	for _, s := range all {
		if s.id == id && s.viaErr != nil {
			return " (" + errorMessage(s.viaErr) + ")"
		}
	}
	return ""
}

func checkSizes(statuses []*kvoncev1.StatusResponse) error {
	for _, s := range statuses {
		if s.GetSizing().GetMemoryLimitBytes() == 0 || s.GetStorage().GetDiskTotalBytes() == 0 {
			return cannotSize(codeDegraded, "%s reports no size; wait until it has caught up, "+
				"or check that its backup directories respond", s.GetNodeId())
		}
	}
	return nil
}

func newSurvey(statuses []*kvoncev1.StatusResponse) *survey {
	s := &survey{used: map[fsm.Setting]float64{}, projected: map[fsm.Setting]float64{}}
	s.quotaWarning = firstQuotaWarning(statuses)
	newest := statuses[0]
	for _, status := range statuses {
		s.Members = append(s.Members, memberSize(status, statuses))
		s.addProjections(status.GetSizing())
		if status.GetAppliedIndex() > newest.GetAppliedIndex() {
			newest = status
		}
	}
	sizing := newest.GetSizing()
	s.Level = uint64(newest.GetFeatureLevel())
	s.retention, s.entityRetention = fromMs(sizing.GetRetentionMs()), fromMs(sizing.GetEntityRetentionMs())
	for _, q := range sizing.GetQuotas() {
		if setting, ok := fsm.SettingByName(q.GetName()); ok {
			s.used[setting] = float64(q.GetUsed())
		}
	}
	return s
}

// addProjections keeps the highest projections, because a member that has just started has none.
func (s *survey) addProjections(sizing *kvoncev1.Sizing) {
	for _, q := range sizing.GetQuotas() {
		if setting, ok := fsm.SettingByName(q.GetName()); ok {
			s.projected[setting] = max(s.projected[setting], float64(q.GetProjected()))
		}
	}
}

// memberSize returns what a member can use. Members on one machine or disk get equal parts of it.
func memberSize(s *kvoncev1.StatusResponse, all []*kvoncev1.StatusResponse) capacity.Member {
	own, storage := s.GetSizing(), s.GetStorage()
	var onHost, onDisk float64
	disk := storage.GetDiskFreeBytes() + own.GetLocalBackupBytes()
	for _, other := range all {
		if other == s || (own.GetHostId() != "" && own.GetHostId() == other.GetSizing().GetHostId()) {
			onHost++
		}
		if other == s || (own.GetDiskId() != "" && own.GetDiskId() == other.GetSizing().GetDiskId()) {
			onDisk++
			disk += other.GetStorage().GetArchiveDiskBytes() + other.GetSizing().GetSnapshotBytes()
		}
	}
	m := capacity.Member{ID: s.GetNodeId(), Memory: float64(own.GetMemoryLimitBytes()),
		Disk:        float64(min(disk, storage.GetDiskTotalBytes())) / onDisk,
		BackupFiles: float64(own.GetLocalBackupFiles()), BackupRetention: fromMs(own.GetLocalBackupRetentionMs())}
	if host := float64(own.GetHostMemoryBytes()); host > 0 {
		m.Memory = min(m.Memory, hostMemoryShare*host/onHost)
	}
	if records := storage.GetArchiveRecords(); records >= minArchiveSample {
		m.RecordDisk = float64(storage.GetArchiveDiskBytes()) / float64(records)
	}
	return m
}
