package kvservicebus

import "time"

// WithIdleWait shortens the time after which the source checks its link.
func (s *Source) WithIdleWait(d time.Duration) *Source {
	s.idleWait = d
	return s
}
