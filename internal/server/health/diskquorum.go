package health

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// diskReportAge is how long a member's last status counts while the member does not respond, so
	// that one slow response does not make the cluster reject writes.
	diskReportAge = 5 * time.Second
	// diskPollWait is how long a check waits for the members. A later check uses a late response.
	diskPollWait = 100 * time.Millisecond
	// diskTransferInterval is the timeout of a leadership transfer away from a full disk, and the
	// pause after it. Raft rejects writes during each attempt.
	diskTransferInterval = 3 * time.Second
)

// diskSurvey tracks which voters have their files and free space. Every node runs one, so that a
// new leader knows the result at once.
type diskSurvey struct {
	replica *replica.Replica
	poll    Poll
	disks   *DiskMonitor // receives the results
	reports map[string]diskReport
	applied uint64 // this node's applied index at the previous check

	nextTransfer, nextSlowTransfer time.Time

	polls   sync.WaitGroup
	queried map[string]bool // the members whose response is outstanding
	replies chan diskReply
}

// Poll fetches a member's status within a limited time. If it fails, the result has no role.
type Poll func(context.Context, *kvoncev1.Member) *kvoncev1.StatusResponse

// SurveyVoters checks the disks of all voters until ctx is cancelled. self returns this node's
// status.
func (m *DiskMonitor) SurveyVoters(ctx context.Context, self func() *kvoncev1.StatusResponse, poll Poll) {
	d := &diskSurvey{replica: m.replica, poll: poll, disks: m,
		reports: map[string]diskReport{}, queried: map[string]bool{}, replies: make(chan diskReply)}
	defer d.polls.Wait()
	m.RepeatWhileFilling(ctx, func() { d.check(ctx, self()) })
}

type diskReply struct {
	id     string
	status *kvoncev1.StatusResponse
}

type diskReport struct {
	status *kvoncev1.StatusResponse
	at     time.Time
}

func warns(s *kvoncev1.StatusResponse, name string) bool {
	return slices.ContainsFunc(s.GetWarnings(), func(w *kvoncev1.Warning) bool { return w.GetName() == name })
}

func reportsFullDisk(s *kvoncev1.StatusResponse) bool { return warns(s, diskFullWarning) }

// check decides whether the cluster must reject growth. That is the case if the voters that respond
// and have space are not a quorum, so that commits depend on a full disk.
func (d *diskSurvey) check(ctx context.Context, self *kvoncev1.StatusResponse) {
	self.Members = slices.DeleteFunc(self.Members, func(m *kvoncev1.Member) bool { return !m.GetVoter() })
	d.reports[self.GetNodeId()] = diskReport{self, time.Now()}
	d.query(ctx, self)
	d.collect(ctx)
	maps.DeleteFunc(d.reports, func(_ string, r diskReport) bool { return time.Since(r.at) >= diskReportAge })
	d.checkFiles(self.GetMembers())
	full, spacious := d.partition(self.GetMembers(), reportsFullDisk)
	if len(full) == 0 || len(spacious) > len(self.GetMembers())/2 {
		d.disks.full.Store(nil)
	} else {
		d.disks.full.Store(&diskFullError{nodes: full})
	}
	d.publishFitness(self)
	switch {
	case d.replica.Leads() != nil || !time.Now().After(d.nextTransfer):
	case warns(self, filesLostWarning):
		d.resign(ctx, spacious, "data files are lost")
	case reportsFullDisk(self):
		d.resign(ctx, spacious, "the disk is full")
	default:
		d.resignIfSlow(ctx, spacious, len(self.GetMembers()))
	}
}

// partition divides the voters with a recent report into those that have a problem and the others.
func (d *diskSurvey) partition(voters []*kvoncev1.Member, problem func(*kvoncev1.StatusResponse) bool) (ids []string, others []*kvoncev1.Member) {
	for _, m := range voters {
		if r, ok := d.reports[m.GetId()]; ok && problem(r.status) {
			ids = append(ids, m.GetId())
		} else if ok {
			others = append(others, m)
		}
	}
	return ids, others
}

// query requests the status of each other member separately, so that one that does not respond does
// not delay the news of the others.
func (d *diskSurvey) query(ctx context.Context, self *kvoncev1.StatusResponse) {
	for _, m := range self.GetMembers() {
		if m.GetId() == self.GetNodeId() || d.queried[m.GetId()] {
			continue
		}
		d.queried[m.GetId()] = true
		d.polls.Go(func() {
			select {
			case d.replies <- diskReply{m.GetId(), d.poll(ctx, m)}:
			case <-ctx.Done():
			}
		})
	}
}

// collect records the responses that arrive within diskPollWait.
func (d *diskSurvey) collect(ctx context.Context) {
	for timeout := time.After(diskPollWait); len(d.queried) > 0; {
		select {
		case r := <-d.replies:
			if delete(d.queried, r.id); r.status.GetRole() != "" {
				d.reports[r.status.GetNodeId()] = diskReport{r.status, time.Now()}
			}
		case <-timeout:
			return
		case <-ctx.Done():
			return
		}
	}
}

// mayLead reports whether a voter can serve as the leader. One with a wrong clock, a full disk or
// lost files would pass leadership on. Nor may it admit the writes that this node rejects.
func (d *diskSurvey) mayLead(m *kvoncev1.Member) bool {
	s := d.reports[m.GetId()].status
	admitsMore := d.disks.filesLost.Load() != nil && !warns(s, clusterFilesLostWarning)
	return s.GetReady() && !s.GetClockAlarm() && !reportsFullDisk(s) && !warns(s, filesLostWarning) && !admitsMore
}

// publishFitness tells the replica which voters to prefer in a transfer. Readiness does not show
// that a follower is late in receiving entries, so it must also be at most one check behind.
func (d *diskSurvey) publishFitness(self *kvoncev1.StatusResponse) {
	voters := map[string]replica.Fitness{}
	for _, m := range self.GetMembers() {
		applied := d.reports[m.GetId()].status.GetAppliedIndex()
		voters[m.GetId()] = replica.Fitness{Fit: d.mayLead(m) && applied >= d.applied, Applied: applied}
	}
	d.applied = self.GetAppliedIndex()
	d.replica.SetFitness(voters)
}

// resign transfers leadership to the voter with the most free space among those that may lead.
func (d *diskSurvey) resign(ctx context.Context, voters []*kvoncev1.Member, reason string) bool {
	var best *kvoncev1.StatusResponse
	for _, m := range voters {
		s := d.reports[m.GetId()].status
		if d.mayLead(m) && (best == nil || s.GetStorage().GetDiskFreeBytes() > best.GetStorage().GetDiskFreeBytes()) {
			best = s
		}
	}
	if best == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, diskTransferInterval)
	defer cancel()
	resigned := d.replica.Resign(ctx, best.GetNodeId(), reason)
	d.nextTransfer = time.Now().Add(diskTransferInterval)
	return resigned
}

// diskFullError means that the cluster rejects growth, because too few voters have free space.
type diskFullError struct{ nodes []string }

func (e *diskFullError) Error() string {
	return "the cluster accepts no new data, because the disk is full on " + strings.Join(e.nodes, ", ") +
		"; add space, delete keys or shorten a retention"
}

// ClusterFull returns an error while the cluster must reject commands that add data.
func (m *DiskMonitor) ClusterFull() error {
	if full := m.full.Load(); full != nil {
		return full
	}
	return nil
}

// Warnings returns the warnings about the disks and files of this node and of the cluster.
func (m *DiskMonitor) Warnings() []Warning {
	list := slices.Concat(m.fileWarnings(), m.Space().warnings(), m.slowDiskWarnings())
	if full := m.full.Load(); full != nil {
		list = append(list, Warning{Name: "cluster_disk_full", Exhausted: true, Message: full.Error()})
	}
	return list
}
