package client

import (
	"context"
	"io"

	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/internal/transfer"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Export writes a consumer's entities, messages, dead letters and stops as JSON Lines, and returns
// their number. [Inbox.Import] and the SQL inbox read the file, and reject one whose export failed.
//
// Stop the consumer's workers first. Unless the Live option is set, Export returns [ErrRefused] if a
// message is leased or changes meanwhile. It returns [ErrNotFound] for an unknown consumer. It requires
// the operate permission, because stored responses can contain the value of any key.
func (x Inbox) Export(ctx context.Context, consumer string, w io.Writer, o inboxfile.ExportOptions) (uint64, error) {
	read := func(after *kvoncev1.ExportCursor) (*kvoncev1.ExportPage, error) {
		r, err := x.query(ctx, transfer.ExportOp, nil, &kvoncev1.InboxRead{Consumer: []byte(consumer),
			Kind: &kvoncev1.InboxRead_Export{Export: &kvoncev1.ExportItems{After: after}}})
		page := r.GetRead().GetInbox().GetExport()
		if page.GetActivity() != "" && !o.Live {
			return nil, transfer.StillRunning(page.GetActivity())
		}
		return page, err
	}
	page, err := read(nil)
	if err != nil {
		return 0, err
	}
	if page.GetSpans() == nil {
		return 0, notFound(transfer.ExportOp, "consumer not found")
	}
	return transfer.Export(w, headerOf(consumer, page.GetSpans()), func(yield func(transfer.Item, error) bool) {
		for ; err == nil; page, err = read(page.GetNext()) {
			for _, item := range page.GetItems() {
				if !yield(itemOf(item), nil) {
					return
				}
			}
			if page.GetNext() == nil {
				return
			}
		}
		yield(transfer.Item{}, err)
	}, o)
}
