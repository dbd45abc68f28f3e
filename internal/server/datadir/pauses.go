package datadir

import (
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
)

// Pauses lists a state's consumers by whether they are paused. Pausing all consumers erases that
// difference, so a restore or recovery reports it to the operator.
type Pauses struct {
	Paused, Running []string
	// All is set if all consumers are paused, and none was resumed since.
	All bool
}

// PausesOf returns the pauses of s, in the order of the consumers' names.
func PausesOf(s *fsm.State) (p Pauses) {
	box := s.Inbox()
	box.Consumers(inbox.ConsumerKey{Scope: inbox.ScopeUser}, func(c *inbox.Consumer) bool {
		if box.Paused(c.ConsumerKey) {
			p.Paused = append(p.Paused, c.Name)
		} else {
			p.Running = append(p.Running, c.Name)
		}
		return true
	})
	p.All = box.AllPaused() && len(p.Running) == 0
	return p
}
