package inbox

// InheritHorizon completes a declaration that omits the redelivery horizon with the one that its
// consumer already has, and reports whether it changed the call. It does not modify the inbox.
func (b *Inbox) InheritHorizon(c *Call) bool {
	if c.Kind != SetConsumer || !c.Declared || c.Spans.Horizon != 0 {
		return false
	}
	if was, ok := b.Consumer(c.ConsumerKey); ok {
		c.Spans.Horizon = was.Horizon
	}
	return c.Spans.Horizon != 0
}

// Validate returns the problem with declaring s, given the cluster's default retention, or nil.
func (s Spans) Validate(defaultRetention uint64) *Problem {
	s = s.filled(defaultRetention)
	return s.check()
}

// SetHTTPRetention changes the retention of all keys in ScopeHTTP. Its cost depends on the number
// of consumers in that scope, not on the number of keys.
func (b *Inbox) SetHTTPRetention(retention uint64) {
	spans := Spans{}.filled(retention)
	var outdated []ConsumerKey
	b.Consumers(ConsumerKey{Scope: ScopeHTTP}, func(c *Consumer) bool {
		if c.Spans != spans {
			outdated = append(outdated, c.ConsumerKey)
		}
		return true
	})
	for _, k := range outdated {
		b.setConsumer(&Consumer{ConsumerKey: k, Spans: spans})
	}
}
