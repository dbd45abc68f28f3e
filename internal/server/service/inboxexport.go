package service

import (
	"bytes"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/server/audit"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// maxExportedItems limits a page of small items.
const maxExportedItems = 4000

// exportPage returns the items after a cursor. No state is pinned between pages, so any node can
// continue an export. Instead, each page reports whether a message has changed since the first.
func exportPage(view *fsm.State, c inbox.ConsumerKey, m *kvoncev1.ExportItems) (*kvoncev1.ExportPage, error) {
	clusterID, after := view.ClusterID(), m.GetAfter()
	if after == nil {
		after = &kvoncev1.ExportCursor{StartMs: view.Time(), Incarnation: clusterID[:]}
	} else if !bytes.Equal(after.Incarnation, clusterID[:]) {
		return nil, invalid("the export", "was started before the cluster was restored; export again")
	}
	out, size := &kvoncev1.ExportPage{}, 0
	if consumer, ok := view.Inbox().Consumer(c); ok {
		out.Spans = consumerTo(view.Inbox(), consumer).Spans
	}
	last := inbox.ExportCursor{Section: after.Section, Fingerprint: string(after.Fingerprint),
		Place: inbox.Place{Since: after.SinceMs, Message: string(after.Name)}}
	view.Inbox().Export(c, after.StartMs, last, func(item inbox.Item, at inbox.ExportCursor) bool {
		converted := itemTo(item)
		if size += converted.SizeVT(); len(out.Items) == maxExportedItems || (size > maxListedBytes && len(out.Items) > 0) {
			out.Next = &kvoncev1.ExportCursor{StartMs: after.StartMs, Incarnation: after.Incarnation, Section: last.Section,
				SinceMs: last.Since, Name: []byte(last.Message), Fingerprint: []byte(last.Fingerprint)}
			return false
		}
		if r := item.Record; r != nil && r.Lease > view.Time() {
			left := time.Duration(r.Lease-view.Time()+999) / 1000 * time.Second
			out.Activity = fmt.Sprintf("the message %.100q is leased to a worker for another %v", r.Message, left)
		}
		out.Items, last = append(out.Items, converted), at
		return true
	})
	if r := view.Inbox().ChangedAfter(c, after.StartMs); r != nil {
		out.Activity = fmt.Sprintf("the message %.100q changed during the export", r.Message)
	}
	return out, nil
}

func eventOfExport(m *kvoncev1.InboxRead, out *kvoncev1.Response) audit.Event {
	return audit.Event{Action: "inbox export", About: []string{auditedConsumer(m.GetConsumer()),
		fmt.Sprintf("items=%d", len(out.GetRead().GetInbox().GetExport().GetItems()))}}
}
