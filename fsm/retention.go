package fsm

// keepsHorizons reports whether the state machine keeps the redelivery horizon of a consumer when a
// later declaration omits it.
func (s *State) keepsHorizons() bool { return s.Level() >= retentionLevel }

// keepsRetentions reports whether the state machine keeps a consumer's longer retention periods
// when a later declaration omits them.
func (s *State) keepsRetentions() bool { return s.Level() >= keptRetentionLevel }

// applyRetentionSettings applies the current retention settings to the stored keys. Below
// retentionLevel, that of Idempotency-Keys takes effect only when the same user and route store a new
// key, which is impossible while the inbox is full.
func (s *State) applyRetentionSettings() {
	if s.Level() >= retentionLevel {
		s.inbox.SetHTTPRetention(s.settings[HTTPRetention])
	}
	if s.Level() >= lastingRetentionLevel {
		s.inbox.RaiseDefaultRetention(s.settings[InboxRetention])
	}
}

// applyExpiryRules gives the inbox the expiry rules of the current feature level.
func (s *State) applyExpiryRules() {
	if s.Archives() {
		s.inbox.ExpireInOrder()
	}
	if s.Level() >= lastingRetentionLevel {
		s.inbox.PinEntities()
	}
}
