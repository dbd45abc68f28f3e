package service

import (
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/inbox"
)

// Below feature level 3, the state machine drops a consumer's redelivery horizon if a later
// declaration omits it. Until the level rises, the leader protects the horizon before the command
// reaches the log.

// inheritHorizon adds the previously declared redelivery horizon to the command of an unregistered
// caller.
func inheritHorizon(view *fsm.State, c *fsm.Command) {
	if c.Inbox != nil && !view.KeepsHorizons() {
		view.Inbox().InheritHorizon(c.Inbox)
	}
}

// checkRetention rejects a declaration that omits the redelivery horizon and sets a retention that
// is too short for the existing horizon. The check is for registered clients, whose commands cannot
// be modified because their retries are matched by fingerprint.
func checkRetention(view *fsm.State, c *fsm.Command) error {
	if c.Inbox == nil || view.KeepsHorizons() {
		return nil
	}
	call := *c.Inbox
	if !view.Inbox().InheritHorizon(&call) {
		return nil
	}
	if p := call.Spans.Validate(view.Settings()[fsm.InboxRetention]); p != nil && p.Code == inbox.RetentionTooShort {
		return invalid(p.Detail, "must exceed the declared redelivery horizon of %d ms; raise it or declare a shorter horizon", p.Limit)
	}
	return nil
}

// warnOfOmittedRetention logs a declaration that shortens deduplication by omitting a period, which
// is possible only below feature level 6.
func (q *requestHandler) warnOfOmittedRetention(view *fsm.State, c *fsm.Command) {
	if q.log == nil || c.Kind != fsm.Kind(inbox.SetConsumer) || view.KeepsRetentions() {
		return
	}
	if call := *c.Inbox; view.Inbox().InheritRetention(&call, view.Settings()[fsm.InboxRetention]) {
		q.log.Warn("an omitted period shortens a consumer's retention; below feature level 6, declare every period",
			"consumer", call.Name)
	}
}
