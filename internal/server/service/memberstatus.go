package service

import (
	"context"
	"sync"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// memberStatusTimeout bounds the wait for a member's status.
const memberStatusTimeout = time.Second

// Survey returns the status of every member. The self argument is this node's own status, from
// [Service.Describe]. For an unresponsive member, only the ID is set.
func (s *Service) Survey(ctx context.Context, self *kvoncev1.StatusResponse) []*kvoncev1.StatusResponse {
	ctx, cancel := context.WithTimeout(ctx, memberStatusTimeout)
	defer cancel()
	all := make([]*kvoncev1.StatusResponse, len(self.GetMembers()))
	var wg sync.WaitGroup
	for i, m := range self.GetMembers() {
		if m.GetId() == self.GetNodeId() {
			all[i] = self
			continue
		}
		wg.Go(func() { all[i] = memberStatus(ctx, s.started.Load().remotes, m) })
	}
	wg.Wait()
	return all
}

func (h *requestHandler) pollMember(ctx context.Context, m *kvoncev1.Member) *kvoncev1.StatusResponse {
	ctx, cancel := context.WithTimeout(ctx, memberStatusTimeout)
	defer cancel()
	return memberStatus(ctx, h.remotes, m)
}

func memberStatus(ctx context.Context, remotes Remotes, m *kvoncev1.Member) *kvoncev1.StatusResponse {
	out, err := remotes.PeerStatus(ctx, m.GetId())
	if err != nil {
		return &kvoncev1.StatusResponse{NodeId: m.GetId()}
	}
	return out
}
