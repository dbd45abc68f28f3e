package client

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// ReadOption configures a read.
type ReadOption func(*readOptions)

type readOptions struct {
	read     kvoncev1.Read
	limit    uint64
	keysOnly bool
	reverse  bool
	// consistent streams all pages from one revision.
	consistent bool
	// onPage, if set, receives the cluster time of each page of an inbox listing.
	onPage func(clusterTime uint64)
	// invalid is the error from an invalid option, or nil.
	invalid error
}

// Serializable reads a node's local state, which may be arbitrarily stale. By default, reads are
// linearizable: they see every write acknowledged before the read began.
func Serializable() ReadOption {
	return func(o *readOptions) { o.read.Consistency = kvoncev1.Consistency_SERIALIZABLE }
}

// MaxAge is like [Serializable], but with bounded staleness. If the node's state is older than d or
// of unknown age, the read fails with [ErrTooOld] and is not retried. The caller can then fall back
// to a linearizable read.
func MaxAge(d time.Duration) ReadOption {
	return func(o *readOptions) {
		o.read.Consistency = kvoncev1.Consistency_SERIALIZABLE
		o.read.MaxAgeMs, o.invalid = milliseconds("maximum age", d)
	}
}

// Limit stops [Client.List], [Client.Range] or [Client.GetPrefix] after n keys. For [Client.Pages]
// it limits each page.
func Limit(n uint64) ReadOption { return func(o *readOptions) { o.limit = n } }

// KeysOnly omits the values from [Client.List], [Client.Range], [Client.Pages] and [Client.GetPrefix].
func KeysOnly() ReadOption { return func(o *readOptions) { o.keysOnly = true } }

// CountOnly makes [Client.Pages] count the keys on the node, instead of reading them. It then
// returns one page, whose Count field is the result.
func CountOnly() ReadOption {
	return func(o *readOptions) { o.read.CountOnly, o.keysOnly = true, true }
}

var errCountOnly = errors.New("CountOnly returns no keys, so it works only with Pages")

// Reverse makes [Client.List], [Client.Range] and [Client.Pages] start with the last key. The bounds
// are still [start, end). With [Limit], it finds the newest of many ordered keys at the cost of the
// keys returned. It cannot be combined with [Consistent] or [Client.GetPrefix].
func Reverse() ReadOption { return func(o *readOptions) { o.reverse = true } }

// PrefixEnd returns the exclusive end of the range of keys that start with prefix. It returns "",
// which means no upper bound, if the prefix is empty or consists only of 0xff bytes.
func PrefixEnd(prefix string) string { return string(kvoncev1.PrefixEnd([]byte(prefix))) }

// GetResult is the result of [Client.Get].
type GetResult struct {
	Meta
	KeyValue
	Age
}

// Age is an upper bound on the staleness of a read.
type Age struct {
	// Age is the maximum staleness. It is 0 for a linearizable read.
	Age time.Duration
	// AgeKnown reports whether Age is valid. It is always true for a linearizable read.
	AgeKnown bool
}

// Page is part of a key range, consistent at one revision.
type Page struct {
	Meta
	Age
	KeyValues []KeyValue
	// Count is the number of keys that the page covers, even if [CountOnly] has omitted them.
	Count uint64
	// More reports whether the range has more keys after this page.
	More bool
}

// Get reads a key. If the key does not exist, it returns [ErrNotFound] and a result with Meta set.
//
// If ctx belongs to a [Handler] that then puts or deletes the key in its transaction, the read is
// guarded as with [Work.Get]. That does not apply with [WithLease] or [WithExternal], or if the handler
// also writes through a client.
func (c *Client) Get(ctx context.Context, key string, options ...ReadOption) (GetResult, error) {
	r, err := c.get(ctx, key, options)
	if err == nil || hasCodeOf(err, ErrNotFound) {
		c.noteRead(ctx, readOf(key, r))
	}
	return r, err
}

func (c *Client) get(ctx context.Context, key string, options []ReadOption) (GetResult, error) {
	if key == "" {
		return GetResult{}, keyEmpty("get")
	}
	o := readOptionsOf(options)
	o.read.Kind = &kvoncev1.Read_Get{Get: &kvoncev1.Get{Key: []byte(key)}}
	p, err := c.readPage(ctx, "get", o)
	if err != nil {
		return GetResult{}, err
	}
	r := GetResult{Meta: p.Meta, Age: p.Age}
	if len(p.KeyValues) == 0 {
		return r, &Error{Op: "get", Code: CodeNotFound, Outcome: NotApplied, Message: "key not found", Meta: p.Meta}
	}
	r.KeyValue = p.KeyValues[0]
	return r, nil
}

func readOptionsOf(options []ReadOption) *readOptions {
	o := &readOptions{}
	for _, f := range options {
		f(o)
	}
	return o
}

// read sends the read described by o, and returns the ID of the node that responded along with its
// response.
func (c *Client) read(ctx context.Context, op string, o *readOptions) (node string, r *kvoncev1.Response, err error) {
	if o.invalid != nil {
		return "", nil, invalidField(op, o.invalid.Error())
	}
	reply, failure := c.driver.Read(ctx, op, &o.read)
	if failure != nil {
		return "", nil, failure
	}
	return reply.Node, reply.Response, nil
}

func (c *Client) readPage(ctx context.Context, op string, o *readOptions) (Page, error) {
	node, r, err := c.read(ctx, op, o)
	if err != nil {
		return Page{}, err
	}
	read := r.GetRead()
	p := Page{Meta: convert.Meta(node, r), KeyValues: convert.KeyValues(read.GetKvs()), More: read.GetMore()}
	p.Count = uint64(len(p.KeyValues))
	if o.read.CountOnly {
		p.Count = read.GetCount()
	}
	p.AgeKnown = o.read.Consistency == kvoncev1.Consistency_LINEARIZABLE || read.AgeMs != nil
	p.Age.Age = time.Duration(read.GetAgeMs()) * time.Millisecond
	return p, nil
}

// List iterates over the keys that start with prefix, in byte order, and stops after an error. The
// result is not a snapshot: each page is read at its own revision, unless [Consistent] is given.
// See also [Client.GetPrefix], [Client.Pages], and [WatchWithListing] for a listing followed by the
// changes.
func (c *Client) List(ctx context.Context, prefix string, options ...ReadOption) iter.Seq2[KeyValue, error] {
	return c.Range(ctx, prefix, PrefixEnd(prefix), options...)
}

// Range is like [Client.List] for the keys in [start, end). An empty end means no upper bound.
func (c *Client) Range(ctx context.Context, start, end string, options ...ReadOption) iter.Seq2[KeyValue, error] {
	return func(yield func(KeyValue, error) bool) {
		if readOptionsOf(options).read.CountOnly {
			yield(KeyValue{}, invalidField("range", errCountOnly.Error()))
			return
		}
		remaining, limited := readOptionsOf(options).limit, readOptionsOf(options).limit > 0
		for page, err := range c.Pages(ctx, start, end, options...) {
			if err != nil {
				yield(KeyValue{}, err)
				return
			}
			for _, kv := range page.KeyValues {
				if !yield(kv, nil) {
					return
				}
				if remaining--; limited && remaining == 0 {
					return
				}
			}
		}
	}
}

// Pages iterates over the keys in [start, end) one page at a time, and stops after an error. Each
// page has its own revision, unless [Consistent] is given. An empty end means no upper bound.
func (c *Client) Pages(ctx context.Context, start, end string, options ...ReadOption) iter.Seq2[Page, error] {
	o := readOptionsOf(options)
	if o.consistent {
		return c.consistentPages(ctx, start, end, o)
	}
	return func(yield func(Page, error) bool) {
		for start, end := start, end; ; {
			page, err := c.page(ctx, start, end, options)
			if !yield(page, err) || err != nil || !page.More || len(page.KeyValues) == 0 {
				return
			}
			if last := page.KeyValues[len(page.KeyValues)-1].Key; o.reverse {
				end = last
			} else {
				start = last + "\x00" // the smallest key after the last one
			}
		}
	}
}

func (c *Client) page(ctx context.Context, start, end string, options []ReadOption) (Page, error) {
	o := readOptionsOf(options)
	keys := &kvoncev1.Range{Start: []byte(start), End: []byte(end), Limit: o.limit, KeysOnly: o.keysOnly}
	o.read.Kind = &kvoncev1.Read_Range{Range: keys}
	if o.reverse {
		o.read.Kind = &kvoncev1.Read_ReverseRange{ReverseRange: keys}
	}
	return c.readPage(ctx, "range", o)
}
