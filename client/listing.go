package client

import (
	"context"
	"iter"
	"math"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Consistent makes [Client.List], [Client.Range] and [Client.Pages] read all keys at one revision,
// regardless of the number of keys. The read is linearizable, does not block writes, and cannot be
// combined with [Serializable] or [MaxAge]. In each page's Meta, only Revision and Node are set.
//
// One node streams the whole listing. If that node is lost after the first key was yielded, the
// iteration fails with [ErrUnavailable] and must be repeated.
func Consistent() ReadOption { return func(o *readOptions) { o.consistent = true } }

// consistentPages implements [Consistent] as a watch that ends after its listing.
func (c *Client) consistentPages(ctx context.Context, start, end string, o *readOptions) iter.Seq2[Page, error] {
	return func(yield func(Page, error) bool) {
		if o.read.Consistency != kvoncev1.Consistency_LINEARIZABLE {
			yield(Page{}, invalidField("range", "Consistent cannot be combined with Serializable or MaxAge"))
			return
		}
		if end != "" && end <= start { // An empty range is handled by an ordinary read.
			yield(c.page(ctx, start, end, nil))
			return
		}
		w := &watcher{c: c, op: "range", start: start, end: end, heartbeat: defaultWatchHeartbeat,
			mode: kvoncev1.WatchRequest_LIST_ONLY}
		err := w.run(ctx, func(b WatchBatch) bool {
			for page := range o.pagesOf(b, w.node) {
				if !yield(page, nil) {
					return false
				}
			}
			return true
		})
		if err != nil {
			yield(Page{}, err)
		}
	}
}

// pagesOf converts part of a listing into at least one page, applying [Limit] and [KeysOnly].
func (o *readOptions) pagesOf(b WatchBatch, node string) iter.Seq[Page] {
	size := uint64(math.MaxInt)
	if o.limit > 0 {
		size = o.limit
	}
	return func(yield func(Page) bool) {
		for rest := b.Events; ; {
			page := Page{Meta: Meta{Revision: b.Revision, Node: node}, Age: Age{AgeKnown: true}}
			for _, e := range rest[:min(size, uint64(len(rest)))] {
				if o.keysOnly {
					e.Value = nil
				}
				page.KeyValues = append(page.KeyValues, e.KeyValue)
			}
			rest = rest[len(page.KeyValues):]
			if page.More = b.More || len(rest) > 0; !yield(page) || len(rest) == 0 {
				return
			}
		}
	}
}
