package inbox

// InheritHorizon copies the consumer's existing redelivery horizon into c, if c declares the
// consumer without a horizon. It does not modify the inbox.
func (b *Inbox) InheritHorizon(c *Call) {
	if c.Kind != SetConsumer || !c.Declared || c.Periods.Horizon != 0 {
		return
	}
	if old, ok := b.Consumer(c.ConsumerKey); ok {
		c.Periods.Horizon = old.Horizon
	}
}

// InheritRetention copies each of the consumer's existing periods into c that c would shorten by
// omitting it. An entity retention that equals the retention keeps following it. InheritRetention
// does not modify the inbox.
func (b *Inbox) InheritRetention(c *Call, defaultRetention uint64) {
	if c.Kind != SetConsumer || !c.Declared {
		return
	}
	old, ok := b.Consumer(c.ConsumerKey)
	if !ok {
		return
	}
	given := c.Periods
	if given.Retention == 0 && old.Retention > defaultRetention {
		c.Periods.Retention = old.Retention
	}
	if given.EntityRetention == 0 && old.EntityRetention != old.Retention &&
		old.EntityRetention > c.Periods.withDefaults(defaultRetention).Retention {
		c.Periods.EntityRetention = old.EntityRetention
	}
}

// SetHTTPRetention changes the retention of all keys in ScopeHTTP. Its cost depends on the number
// of consumers in that scope, not on the number of keys.
func (b *Inbox) SetHTTPRetention(retention uint64) {
	periods := RetentionPeriods{}.withDefaults(retention)
	var outdated []ConsumerKey
	b.Consumers(ConsumerKey{Scope: ScopeHTTP}, func(c *Consumer) bool {
		if c.RetentionPeriods != periods {
			outdated = append(outdated, c.ConsumerKey)
		}
		return true
	})
	for _, k := range outdated {
		b.setConsumer(&Consumer{ConsumerKey: k, RetentionPeriods: periods})
	}
}

// RaiseDefaultRetention lengthens the periods of each undeclared consumer in ScopeUser that has a
// shorter retention. Its cost depends on the number of consumers, not on the number of keys.
func (b *Inbox) RaiseDefaultRetention(retention uint64) {
	var shorter []ConsumerKey
	b.Consumers(ConsumerKey{Scope: ScopeUser}, func(c *Consumer) bool {
		if !c.Declared && c.Retention < retention {
			shorter = append(shorter, c.ConsumerKey)
		}
		return true
	})
	for _, k := range shorter {
		b.setConsumer(&Consumer{ConsumerKey: k, RetentionPeriods: RetentionPeriods{}.withDefaults(retention)})
	}
}
