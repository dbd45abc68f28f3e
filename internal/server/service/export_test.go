package service

import (
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// These internal names are exported for the cluster tests in package service_test.

const MaxSaves = maxSaves

var (
	IdempotentCommand = idempotentCommand
	CheckLockout      = checkLockout
	ResponseToError   = responseToError
	ClientView        = clientView
	Invalid           = invalid
)

// Beside returns a second Service for an existing replica. The new Service uses the given Remotes.
func Beside(r *replica.Replica, remotes Remotes) *Service {
	s := New(Identity{}, nil)
	s.Start(r, remotes)
	return s
}

// CheckLevel returns the error for a command that needs the given feature level.
func (s *Service) CheckLevel(needs uint64) error {
	q := s.started.Load()
	return q.checkLevel(q.replica.View(), needs)
}

// ClarifyLevelError returns what a follower makes of the leader's response to a command.
func (s *Service) ClarifyLevelError(out *kvoncev1.Response, m *kvoncev1.Command) *kvoncev1.Response {
	return s.started.Load().clarifyLevelError(out, m)
}
