package service

import (
	"fmt"
	"slices"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// getMessage reads one message. A stopped message without a record is reported separately, because
// clients expect every message to have a state.
func getMessage(box *inbox.Inbox, k inbox.Key, out *kvoncev1.InboxView) {
	if r, ok := box.Get(k); ok {
		out.Messages = []*kvoncev1.MessageRecord{messageTo(r)}
	} else if s, ok := box.Stopped(k); ok {
		out.Stopped = []*kvoncev1.MessageRecord{unrecordedTo(s)}
	}
}

func listStopped(box *inbox.Inbox, c inbox.ConsumerKey, m *kvoncev1.ListStopped) ([]*kvoncev1.MessageRecord, bool) {
	return page(m.GetLimit(), func(add func(*kvoncev1.MessageRecord) bool) {
		box.Stops(c, string(m.GetAfterMessageKey()), func(s *inbox.StopRecord) bool {
			if r, ok := box.Get(s.Key); ok {
				return add(messageTo(r))
			}
			return add(unrecordedTo(s))
		})
	})
}

func unrecordedTo(s *inbox.StopRecord) *kvoncev1.MessageRecord {
	return &kvoncev1.MessageRecord{MessageKey: []byte(s.Message), SinceMs: s.Since, CreatedMs: s.Since}
}

// addStops marks the stopped messages in a result.
func addStops(view *fsm.State, c inbox.ConsumerKey, out *kvoncev1.InboxView) {
	box := view.Inbox()
	for _, m := range slices.Concat(out.GetMessages(), out.GetStopped()) {
		if s, ok := box.Stopped(inbox.Key{ConsumerKey: c, Message: string(m.GetMessageKey())}); ok {
			r, _ := box.Get(s.Key)
			m.Stopped, m.StopReason, m.StoppedMs, m.Version = true, s.Reason, s.Since, inbox.MessageVersion(r, s)
		}
	}
}

// stopWarnings names no consumer or key, because the monitor permission reveals neither.
func stopWarnings(view *fsm.State) []health.Warning {
	count := view.Inbox().Stats().Stopped
	if count == 0 {
		return nil
	}
	return []health.Warning{{Name: "messages_stopped", Message: fmt.Sprintf(
		"stopped messages are waiting for an operator (%d in all); run 'kvclient inbox resolve' or "+
			"'kvclient inbox unstop' for each", count)}}
}
