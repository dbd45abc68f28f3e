package service

import (
	"context"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// These internal names are exported for the cluster tests in package service_test.

const (
	IdentityLevel = identityLevel
	MaxSaves      = maxSaves
)

var (
	IdempotentCommand = idempotentCommand
	CheckLockout      = checkLockout
	ResponseToError   = responseToError
	ClientView        = clientView
	Invalid           = invalid
)

// ProposeIdempotent proposes a keyed write using a command that was built earlier, as if the write
// had been in flight since then.
func (s *Service) ProposeIdempotent(ctx context.Context, r *kvoncev1.ProcessKeyedRequest, command *fsm.Command) *kvoncev1.Response {
	return await(ctx, func(reply func(*kvoncev1.Response)) {
		if err := s.started.Load().proposeIdempotent(r, command, reply); err != nil {
			reply(responseToError(err))
		}
	})
}

// Beside returns a second Service for an existing replica. The new Service uses the given Remotes.
func Beside(r *replica.Replica, remotes Remotes) *Service {
	s := New(Identity{}, nil)
	s.Start(r, remotes)
	return s
}
