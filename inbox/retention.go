package inbox

// InheritHorizon copies the consumer's existing redelivery horizon into c, if c declares the
// consumer without a horizon. It reports whether it changed c. It does not modify the inbox.
func (b *Inbox) InheritHorizon(c *Call) bool {
	if c.Kind != SetConsumer || !c.Declared || c.Spans.Horizon != 0 {
		return false
	}
	if old, ok := b.Consumer(c.ConsumerKey); ok {
		c.Spans.Horizon = old.Horizon
	}
	return c.Spans.Horizon != 0
}

// InheritRetention copies each of the consumer's existing periods into c that c would shorten by
// omitting it. An entity retention that equals the retention keeps following it. InheritRetention
// reports whether it changed c. It does not modify the inbox.
func (b *Inbox) InheritRetention(c *Call, defaultRetention uint64) bool {
	if c.Kind != SetConsumer || !c.Declared {
		return false
	}
	old, ok := b.Consumer(c.ConsumerKey)
	if !ok {
		return false
	}
	given := c.Spans
	if given.Retention == 0 && old.Retention > defaultRetention {
		c.Spans.Retention = old.Retention
	}
	if given.EntityRetention == 0 && old.EntityRetention != old.Retention &&
		old.EntityRetention > c.Spans.withDefaults(defaultRetention).Retention {
		c.Spans.EntityRetention = old.EntityRetention
	}
	return c.Spans != given
}

// Validate checks the retention periods in s, given the cluster's default retention. It returns nil
// if they are valid.
func (s Spans) Validate(defaultRetention uint64) *Problem {
	s = s.withDefaults(defaultRetention)
	return s.check()
}

// SetHTTPRetention changes the retention of all keys in ScopeHTTP. Its cost depends on the number
// of consumers in that scope, not on the number of keys.
func (b *Inbox) SetHTTPRetention(retention uint64) {
	spans := Spans{}.withDefaults(retention)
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
