package fsm

// retentionLevel is the feature level from which a consumer keeps a redelivery horizon that a later
// declaration omits, and http_key_retention_ms applies to stored keys as soon as it changes.
const retentionLevel = 3

// KeepsHorizons reports whether the state machine keeps the redelivery horizon of a consumer when a
// later declaration omits it.
func (s *State) KeepsHorizons() bool { return s.Level() >= retentionLevel }

// applyHTTPRetention applies the current setting to the stored Idempotency-Keys. At earlier levels
// it reaches them only with the next new key of the same user and route, which a full inbox rejects.
func (s *State) applyHTTPRetention() {
	if s.Level() >= retentionLevel {
		s.inbox.SetHTTPRetention(s.settings[HTTPRetention])
	}
}
