package replica

import (
	"context"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// Nodes are identified by ID, so they can move to new addresses. The leader keeps the addresses in
// the Raft configuration up to date, so that nodes can still find each other after a restart of the
// whole cluster.

const (
	// addressCheckInterval is how often the leader checks for members whose address has changed.
	// addressCheckTimeout bounds the check for one member.
	addressCheckInterval = time.Second
	addressCheckTimeout  = time.Second
)

// unknownAddressSuffix marks the placeholder address of a member whose address was taken over by
// another node. Raft requires every member to have a unique, non-empty address.
const unknownAddressSuffix = ".invalid:0"

// AddressOf returns a member's Raft address, or "" if it is unknown.
func AddressOf(s raft.Server) string {
	if strings.HasSuffix(string(s.Address), unknownAddressSuffix) {
		return ""
	}
	return string(s.Address)
}

// CorrectAddresses updates the Raft configuration with the new address of each member that has
// moved. The leader calls it periodically.
func (r *Replica) CorrectAddresses(ctx context.Context) {
	for _, s := range r.Members().Servers {
		checkCtx, cancel := context.WithTimeout(ctx, addressCheckTimeout)
		address := r.config.Peers.NewAddress(checkCtx, s)
		cancel()
		if address == "" {
			continue
		}
		err := r.withMembershipLock(ctx, func() error { return r.moveMember(ctx, string(s.ID), address) })
		r.config.Log.Info("member address changed", "member", s.ID, "from", AddressOf(s), "to", address, "error", err)
	}
}

// UpdateMember changes a member's address, after verifying the identity of the node at the new
// address.
func (r *Replica) UpdateMember(ctx context.Context, id, address string) error {
	if err := checkMember(id, address); err != nil {
		return err
	}
	return r.withMembershipLock(ctx, func() error {
		if err := r.config.Peers.Verify(ctx, id, address); err != nil {
			return err
		}
		return r.moveMember(ctx, id, address)
	})
}

func checkMember(id, address string) error {
	if _, _, err := net.SplitHostPort(address); err != nil || id == "" {
		return fmt.Errorf("invalid member %s=%s: expected id=host:port", id, address)
	}
	return nil
}

// moveMember assigns a verified address to an existing member.
func (r *Replica) moveMember(ctx context.Context, id, address string) error {
	s, ok := r.memberByID(id)
	if !ok {
		return fmt.Errorf("node %s is not a member; add it first", id)
	}
	if string(s.Address) == address {
		return nil
	}
	if err := r.releaseAddress(ctx, address); err != nil {
		return err
	}
	return r.setAddress(ctx, id, address)
}

// releaseAddress frees an address that another node has taken over. The member that is listed at
// that address, if any, gets a placeholder address instead.
func (r *Replica) releaseAddress(ctx context.Context, address string) error {
	s, had := r.member(func(s raft.Server) bool { return string(s.Address) == address })
	if !had {
		return nil
	}
	return r.setAddress(ctx, string(s.ID), string(s.ID)+unknownAddressSuffix)
}

// setAddress changes a member's address. For an existing member, AddNonvoter updates only the
// address and does not demote a voter.
func (r *Replica) setAddress(ctx context.Context, id, address string) error {
	return r.awaitMembershipChange(ctx, r.raft.AddNonvoter(raft.ServerID(id), raft.ServerAddress(address), 0, memberTimeout))
}

// withMembershipLock runs f while no other membership change can run. f reads the membership and
// then changes it, so without the lock it could re-add a member that was just removed.
func (r *Replica) withMembershipLock(ctx context.Context, f func() error) error {
	if err := r.membershipLock.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.membershipLock.Release(1)
	return f()
}
