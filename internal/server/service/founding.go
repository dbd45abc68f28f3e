package service

// FoundingBlocked names the warning of a node that refuses to found a new cluster.
const FoundingBlocked = "founding_blocked"

// whyNotStarted explains why Raft is not running yet.
func (s *Service) whyNotStarted() string {
	for _, w := range s.Warnings() {
		if w.Name == FoundingBlocked {
			return w.Message
		}
	}
	return "waiting for the other nodes of the cluster"
}
