package shipping

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const memberTimeout = 3 * time.Second

// member is what another member of the cluster last reported.
type member struct {
	id              string
	known, responds bool                       // whether it answered any poll, and the last one
	backup          *kvoncev1.ContinuousBackup // nil if it has none
	agreement       *kvoncev1.BackupAgreement
	// remote means that it or this node is a non-voter, which may have a location in another region.
	remote bool
	copied bool // see Status.Copied
}

func (m member) ships() bool { return m.responds && m.backup != nil }

// retention returns 0 for a member without a continuous backup.
func (m member) retention() time.Duration {
	return time.Duration(m.backup.GetRetentionMs()) * time.Millisecond
}

// Members learns the backup settings of the other members. Create it with NewMembers.
type Members struct {
	self    string
	replica *replica.Replica
	status  func(ctx context.Context, id string) (*kvoncev1.StatusResponse, error)

	mu   sync.Mutex
	list []member
}

// NewMembers returns the Members of the node self, which asks the others through status.
func NewMembers(self string, r *replica.Replica, status func(context.Context, string) (*kvoncev1.StatusResponse, error)) *Members {
	return &Members{self: self, replica: r, status: status}
}

// last returns the result of the last poll.
func (m *Members) last() []member {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.list
}

func (m *Members) find(id string) member {
	for _, other := range m.last() {
		if other.id == id {
			return other
		}
	}
	return member{id: id}
}

// poll asks all other members. One that does not respond keeps its last settings.
func (m *Members) poll(ctx context.Context) (list []member) {
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	servers := m.replica.Members().Servers
	votes := slices.ContainsFunc(servers, func(s raft.Server) bool { return string(s.ID) == m.self && s.Suffrage == raft.Voter })
	for _, s := range servers {
		if string(s.ID) != m.self {
			other := m.find(string(s.ID))
			other.remote = !votes || s.Suffrage != raft.Voter
			list = append(list, other)
		}
	}
	var wg sync.WaitGroup
	for i := range list {
		wg.Go(func() {
			list[i].responds = false
			if r, err := m.status(ctx, list[i].id); err == nil {
				copied := slices.ContainsFunc(r.GetWarnings(), func(w *kvoncev1.Warning) bool { return w.GetName() == CopyWarning })
				list[i] = member{list[i].id, true, true, r.GetContinuousBackup(), r.GetBackupAgreement(), list[i].remote, copied}
			}
		})
	}
	wg.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.list = list
	return list
}

// longestRetention also returns a member whose retention is unknown, if there is one. It ignores
// locations, because two different ones may lead to the same store.
func longestRetention(own time.Duration, others []member) (longest time.Duration, unknown string) {
	for _, m := range others {
		own = max(own, m.retention())
		if !m.known {
			unknown = m.id
		}
	}
	return own, unknown
}

// keysAgree reports whether all running writers of the location use this node's recipients.
func (s *Shipper) keysAgree(others []member) bool {
	return !slices.ContainsFunc(others, func(m member) bool {
		return m.ships() && m.backup.GetLocation() == s.config.Store.String() &&
			m.backup.GetRecipientsHash() != s.recipients
	})
}

// difference describes how the member's settings differ from own, or returns "".
func (m member) difference(own *kvoncev1.ContinuousBackup) string {
	switch {
	case !m.responds || (m.backup == nil && own == nil):
	case m.backup == nil:
		return m.id + " has no --backup-to"
	case own == nil:
		return m.id + " has --backup-to, but this node does not"
	case m.backup.GetLocation() != own.GetLocation() && !m.remote:
		return fmt.Sprintf("%s has --backup-to %s", m.id, m.backup.GetLocation())
	case m.backup.GetRecipientsHash() != own.GetRecipientsHash():
		return m.id + " has a different --backup-recipient"
	case m.backup.GetRetentionMs() != own.GetRetentionMs():
		return fmt.Sprintf("%s has --backup-retention %v", m.id, m.retention())
	}
	return ""
}
