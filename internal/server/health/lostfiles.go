package health

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	filesLostWarning        = "files_lost"
	clusterFilesLostWarning = "cluster_files_lost"
)

// filesLostError means that the cluster rejects writes, because too few voters have their files.
type filesLostError struct{ nodes []string }

func (e *filesLostError) Error() string {
	return "the cluster accepts no writes, because data files are lost on " + strings.Join(e.nodes, ", ") +
		"; do not restart any node before you have run 'kvclient snapshot save'"
}

// Unwrap makes clients treat the rejection as an outage, and retry.
func (e *filesLostError) Unwrap() error { return replica.ErrNotReady }

// fileSurvey lists the voters that have reported a loss, and those that have reported none.
type fileSurvey struct {
	lost   []string
	intact []*kvoncev1.Member
	voters int
}

// CheckRemoval rejects the removal of a voter without which no quorum would have its files.
func (m *DiskMonitor) CheckRemoval(id string) error {
	s := m.files.Load()
	if s == nil || len(s.lost) == 0 || len(s.intact)-1 > (s.voters-1)/2 ||
		!slices.ContainsFunc(s.intact, func(m *kvoncev1.Member) bool { return m.GetId() == id }) {
		return nil
	}
	return fmt.Errorf("cannot remove node %s: the quorum needs it, because data files are lost on %s; "+
		"first replace the nodes that have lost files", id, strings.Join(s.lost, ", "))
}

// checkFiles makes the node reject writes if commits depend on a voter that has lost files.
func (d *diskSurvey) checkFiles(voters []*kvoncev1.Member) {
	lost, intact := d.partition(voters, func(s *kvoncev1.StatusResponse) bool { return warns(s, filesLostWarning) })
	d.disks.files.Store(&fileSurvey{lost, intact, len(voters)})
	if len(lost) == 0 || len(intact) > len(voters)/2 {
		d.disks.filesLost.Store(nil)
	} else {
		d.disks.filesLost.Store(&filesLostError{lost})
	}
}

// ClusterFilesLost returns an error while the cluster must reject writes.
func (m *DiskMonitor) ClusterFilesLost() error {
	if lost := m.filesLost.Load(); lost != nil {
		return lost
	}
	return nil
}

// Files reports whether this node has its data files, with an explanation for an operator.
func (m *DiskMonitor) Files() (intact bool, detail string) {
	switch loss := m.replica.Files().Loss(); {
	case loss == nil:
		return true, "the data files are in place"
	case m.replica.Files().Halted():
		return false, loss.Error() + ", and the node has stopped replicating"
	default:
		return false, loss.Error()
	}
}

func (m *DiskMonitor) fileWarnings() (list []Warning) {
	if intact, detail := m.Files(); !intact {
		list = append(list, Warning{Name: filesLostWarning, Exhausted: true, Message: fmt.Sprintf(
			"the node has lost data files (%s); do not restart it, because its memory may be the last copy: "+
				"run 'kvclient snapshot save', and see docs/operations/runbook.md#data-files-are-lost", detail)})
	}
	if lost := m.filesLost.Load(); lost != nil {
		list = append(list, Warning{Name: clusterFilesLostWarning, Exhausted: true, Message: lost.Error()})
	}
	return list
}
