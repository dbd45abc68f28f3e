package client

import (
	"context"
	"iter"
	"math"

	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Consistent makes [Client.List], [Client.Range] and [Client.Pages] read all keys at one revision,
// regardless of the number of keys. The read is linearizable, does not block writes, and cannot be
// combined with [Serializable], [MaxAge] or [Reverse]. In each page's Meta, only Revision and Node
// are set.
//
// One node streams the whole listing. If that node is lost after the first key was yielded, the
// iteration fails with [ErrUnavailable] and must be repeated. [Client.GetPrefix] does that
// automatically. A large listing also fails if the caller stops reading it for 30 s.
func Consistent() ReadOption { return func(o *readOptions) { o.consistent = true } }

// GetPrefix returns the keys that start with prefix, all at one revision. It holds the whole result
// in memory, and starts again if its node is lost. To follow the changes since, pass the page's
// Revision to [WatchAfter]. In the page's Meta, only Revision and Node are set.
//
// It honors [KeysOnly]. [Limit] caps the number of keys, and sets More if there are others. The read
// is linearizable, so [Serializable] and [MaxAge] are invalid, and so is [Reverse].
func (c *Client) GetPrefix(ctx context.Context, prefix string, options ...ReadOption) (Page, error) {
	o := readOptionsOf(options)
	if err := o.checkConsistent("get prefix", "GetPrefix"); err != nil {
		return Page{}, err
	}
	if o.read.CountOnly {
		return Page{}, invalidField("get prefix", errCountOnly.Error())
	}
	spec := o.listingSpec("get prefix", prefix, PrefixEnd(prefix))
	spec.Relists = true
	var all Page
	err := c.driver.Watch(ctx, spec, func(b engine.EventBatch) bool {
		if b.Reset {
			all = Page{Meta: Meta{Revision: b.Revision, Node: b.Node}, Age: Age{AgeKnown: true}}
		}
		for page := range o.pagesOf(b) {
			all.KeyValues, all.More = append(all.KeyValues, page.KeyValues...), page.More
		}
		return o.limit == 0 || uint64(len(all.KeyValues)) < o.limit
	})
	if err != nil {
		return Page{}, err
	}
	if o.limit > 0 && uint64(len(all.KeyValues)) > o.limit {
		all.KeyValues, all.More = all.KeyValues[:o.limit], true
	}
	all.Count = uint64(len(all.KeyValues))
	return all, nil
}

// checkConsistent rejects the options that a listing at one revision does not support.
func (o *readOptions) checkConsistent(op, name string) error {
	switch {
	case o.read.Consistency != kvoncev1.Consistency_LINEARIZABLE:
		return invalidField(op, name+" cannot be combined with Serializable or MaxAge")
	case o.reverse:
		return invalidField(op, name+" cannot be combined with Reverse")
	}
	return nil
}

// listingSpec describes a watch that ends after its listing.
func (o *readOptions) listingSpec(op, start, end string) engine.WatchSpec {
	return engine.WatchSpec{Op: op, Start: start, End: end, Heartbeat: defaultWatchHeartbeat,
		Mode: kvoncev1.WatchRequest_LIST_ONLY, KeysOnly: o.keysOnly}
}

// consistentPages implements [Consistent].
func (c *Client) consistentPages(ctx context.Context, start, end string, o *readOptions) iter.Seq2[Page, error] {
	return func(yield func(Page, error) bool) {
		if err := o.checkConsistent("range", "Consistent"); err != nil {
			yield(Page{}, err)
			return
		}
		if end != "" && end <= start { // An empty range is handled by an ordinary read.
			yield(c.page(ctx, start, end, nil))
			return
		}
		if o.read.CountOnly { // A single page has one revision.
			page, err := c.page(ctx, start, end, []ReadOption{CountOnly()})
			if err != nil || !page.More {
				yield(page, err)
				return
			}
		}
		spec := o.listingSpec("range", start, end)
		err := c.driver.Watch(ctx, spec, func(b engine.EventBatch) bool {
			for page := range o.pagesOf(b) {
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

// pagesOf converts part of a listing into at least one page, applying [Limit].
func (o *readOptions) pagesOf(b engine.EventBatch) iter.Seq[Page] {
	size := uint64(math.MaxInt)
	if o.limit > 0 {
		size = o.limit
	}
	return func(yield func(Page) bool) {
		for rest := b.Events; ; {
			page := Page{Meta: Meta{Revision: b.Revision, Node: b.Node}, Age: Age{AgeKnown: true}}
			for _, e := range rest[:min(size, uint64(len(rest)))] {
				page.KeyValues = append(page.KeyValues, e.KeyValue)
			}
			page.Count = uint64(len(page.KeyValues))
			rest = rest[page.Count:]
			if page.More = b.More || len(rest) > 0; !yield(page) || len(rest) == 0 {
				return
			}
		}
	}
}
