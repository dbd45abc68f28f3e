package service

import (
	"bytes"
	"fmt"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/server/audit"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func importOf(m *kvoncev1.ImportItems) (fsm.Command, error) {
	if len(m.GetItems()) == 0 {
		return fsm.Command{}, invalid("items", "must not be empty")
	}
	items, err := encodeItems(consumerOf(m.GetConsumer()), m.GetItems())
	return fsm.Command{Kind: fsm.ImportItems, Calls: items}, err
}

func encodeItems(c inbox.ConsumerKey, items []*kvoncev1.InboxItem) ([][]byte, error) {
	switch {
	case c.Name == "" || len(c.Name) > inbox.MaxConsumerBytes:
		return nil, invalid("consumer", "has %d bytes, must have 1 to %d", len(c.Name), inbox.MaxConsumerBytes)
	case len(items) > inboxlimits.BatchMessages:
		return nil, invalid("items", "has %d entries; the limit is %d", len(items), inboxlimits.BatchMessages)
	}
	encoded := make([][]byte, len(items))
	var scratch []byte
	for i, item := range items {
		scratch = appendItem(scratch[:0], c, item)
		encoded[i] = bytes.Clone(scratch)
	}
	return encoded, nil
}

// checkImport reports what importing items would do.
func checkImport(view *fsm.State, c inbox.ConsumerKey, m *kvoncev1.CheckImport) (*kvoncev1.ImportCheck, error) {
	items, err := encodeItems(c, m.GetItems())
	if err != nil {
		return nil, err
	}
	statuses, demands := view.CheckImport(c, items)
	retention := view.Settings()[fsm.InboxRetention]
	out := &kvoncev1.ImportCheck{Statuses: statuses,
		Spans: &kvoncev1.Spans{RetentionMs: retention, ResultRetentionMs: retention, EntityRetentionMs: retention}}
	if consumer, ok := view.Inbox().Consumer(c); ok {
		out.Spans = consumerTo(view.Inbox(), consumer).Spans
	}
	for _, d := range demands {
		out.Demands = append(out.Demands, &kvoncev1.ImportCheck_Demand{Quota: d.Quota, Needed: d.Needed, Free: d.Free})
	}
	return out, nil
}

// eventOfImport summarizes a request, because an event for each key would flood the audit log.
func eventOfImport(m *kvoncev1.ImportItems, out *kvoncev1.Response) audit.Event {
	imported := bytes.Count(out.GetCommand().GetInbox().GetResult(), []byte{byte(inbox.Imported)})
	return audit.Event{Action: "inbox import", About: []string{auditedConsumer(m.GetConsumer()),
		fmt.Sprintf("items=%d", len(m.GetItems())), fmt.Sprintf("imported=%d", imported)}}
}

// auditedConsumer bounds a name that may not have been validated.
func auditedConsumer(name []byte) string {
	return quoteIfNeeded(string(name[:min(len(name), inbox.MaxConsumerBytes)]))
}
