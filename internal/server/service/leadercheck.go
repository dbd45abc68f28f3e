package service

// LeaderCheck passes only on the leader, once it accepts writes. It uses the node's own view, so a
// leader that is cut off passes until its lease ends.
func (s *Service) LeaderCheck() Check {
	if h := s.started.Load(); h == nil || h.replica.Leads() != nil {
		return Check{"leading", false, "this node is not the leader"}
	}
	return Check{"leading", true, "this node is the leader"}
}
