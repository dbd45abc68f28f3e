package fsm

// Established reports whether the cluster has applied an entry of its own. Nodes and clients of
// a predecessor yield to a restored or recovered cluster only then.
func (s *State) Established() bool {
	n := len(s.replaced)
	return s.born && (n == 0 || s.index > s.replaced[n-1].Index)
}
