package fsm

import (
	"github.com/kvonce/kvonce/inbox"
	"github.com/kvonce/kvonce/registry"
)

// Expiry counts items that were removed for one reason.
type Expiry struct {
	Reason string
	Count  uint64
}

// Expired counts what this copy of the state has removed since it was new or read from a snapshot. It is no part of the state: copies that
// began at different entries differ.
func (s *State) Expired() []Expiry {
	return []Expiry{
		{"client_idle", s.expired[registry.KindClient]},
		{"client_verdict_age", s.expired[registry.KindTombstone]},
		{"key_ttl", s.expired[kindKey]},
		{"message_retention", s.expired[inbox.KindRecord]},
		{"message_result_retention", s.expired[inbox.KindResult]},
		{"message_uncertain", s.expired[inbox.KindExternal]},
		{"message_entity_retention", s.expired[inbox.KindEntity]},
		{"dead_letter_retention", s.expired[inbox.KindDeadLetter]},
	}
}
