package main

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"math"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
)

// snapshotAttempts ends a listing whose connection keeps breaking. --timeout would not, because each
// page renews it.
const snapshotAttempts = 5

// listing prints a list of keys, or their number.
type listing struct {
	*app
	prefix  string
	after   string
	values  bool
	count   bool
	reverse bool
	limit   uint64
	flags   readFlags
	oldest  client.Page // the page with the lowest log index
	listed  uint64      // the number of keys that were read
}

func (l *listing) printPrefix(ctx context.Context, prefix string) error {
	options, err := l.flags.options()
	if err != nil {
		return err
	}
	l.prefix = prefix
	if !l.values {
		options = append(options, client.KeysOnly())
	}
	if l.count {
		options = append(options, client.CountOnly())
	}
	if l.reverse {
		options = append(options, client.Reverse())
	}
	if l.limit > 0 {
		options = append(options, client.Limit(l.limit))
	}
	return l.withReadClient(ctx, func(ctx context.Context, c *client.Client) error {
		if l.isSnapshot() {
			return l.printSnapshot(ctx, c, options)
		}
		return l.printPages(l.pages(ctx, c, options))
	})
}

func (l *listing) pages(ctx context.Context, c *client.Client, options []client.ReadOption) iter.Seq2[client.Page, error] {
	start, end := l.keyRange()
	return c.Pages(ctx, start, end, options...)
}

// isSnapshot reports whether all keys are read at one revision. That is the default for all values
// of a prefix, because a listing in pages could show half of a transaction.
func (l *listing) isSnapshot() bool {
	if l.flags.given("consistent") {
		return l.flags.consistent
	}
	return l.values && l.limit == 0 && !l.reverse && l.flags.consistency == "linearizable"
}

// printSnapshot prints the keys of one revision, and starts again if its node is lost.
func (l *listing) printSnapshot(ctx context.Context, c *client.Client, options []client.ReadOption) error {
	for attempt := 1; ; attempt++ {
		err := l.printPages(l.snapshotPages(ctx, c, options))
		interrupted := errors.Is(err, client.ErrUnavailable) && l.listed > 0
		if !interrupted || ctx.Err() != nil || attempt == snapshotAttempts {
			return err
		}
		l.hint("the listing was interrupted after %d keys; starting again", l.listed)
		l.oldest, l.listed = client.Page{}, 0
	}
}

// snapshotPages tries an ordinary read first. It suffices if the keys fit in one page, and it does
// not count against the node's limit on watches.
func (l *listing) snapshotPages(
	ctx context.Context, c *client.Client, options []client.ReadOption,
) iter.Seq2[client.Page, error] {
	for first, err := range l.pages(ctx, c, options) {
		if err == nil && first.More {
			break
		}
		return func(yield func(client.Page, error) bool) { yield(first, err) }
	}
	return l.pages(ctx, c, append(options, client.Consistent()))
}

// keyRange returns the range of the keys that have the prefix and follow --after in the listing.
func (l *listing) keyRange() (start, end string) {
	switch {
	case l.after == "":
		return l.prefix, client.PrefixEnd(l.prefix)
	case l.reverse:
		return l.prefix, l.after
	}
	return l.after + "\x00", client.PrefixEnd(l.prefix)
}

// printPages prints nothing of a snapshot until it is complete. The node must not wait for a slow
// reader while it holds the snapshot, and the listing may have to start again.
func (l *listing) printPages(pages iter.Seq2[client.Page, error]) error {
	if l.count {
		return l.printCount(pages)
	}
	switch l.output {
	case "json":
		// The oldest page's metadata precedes the keys, and any serializable page can be the oldest.
		e := envelope{name: "keys", deferred: l.flags.consistency == "serializable" || l.isSnapshot(),
			others: func() fields { return fields{}.age(l.oldest.Age).meta(l.oldest.Meta) }}
		return printJSON(l.app, e, l.keys(pages), func(kv *client.KeyValue) kvjson.ListedKey {
			return kvjson.NewListedKey(wireKeyValue(*kv), l.values)
		})
	case "table":
		return printTable(l.app, "KEY REVISION VERSION VALUE", l.keys(pages), func(kv *client.KeyValue) []string {
			return []string{quoted(kv.Key), number(kv.ModRevision), number(kv.Version), quoted(string(kv.Value))}
		})
	}
	return l.printPlain(pages)
}

// printPlain prints each page as soon as it arrives, unless it is part of a snapshot.
func (l *listing) printPlain(pages iter.Seq2[client.Page, error]) error {
	var lines spool
	defer lines.close()
	for page, err := range l.untilLimit(pages) {
		if err != nil {
			return err
		}
		for _, kv := range page.KeyValues {
			lines.WriteString(l.plainLine(kv))
		}
		if l.isSnapshot() {
			lines.spill(l.app)
		} else if err := l.printSpool(&lines); err != nil {
			return err
		}
	}
	return l.printSpool(&lines)
}

func (l *listing) plainLine(kv client.KeyValue) string {
	if l.values {
		return quoted(kv.Key) + "\t" + quoted(string(kv.Value)) + "\n"
	}
	return quoted(kv.Key) + "\n"
}

func (l *listing) printCount(pages iter.Seq2[client.Page, error]) error {
	var count uint64
	for page, err := range l.untilLimit(pages) {
		if err != nil {
			return err
		}
		count += page.Count
	}
	return l.printResult(number(count)+"\n", fields{"count": count}.age(l.oldest.Age), l.oldest.Meta)
}

// keys iterates over the keys of untilLimit.
func (l *listing) keys(pages iter.Seq2[client.Page, error]) iter.Seq2[client.KeyValue, error] {
	return func(yield func(client.KeyValue, error) bool) {
		for page, err := range l.untilLimit(pages) {
			if err != nil {
				yield(client.KeyValue{}, err)
				return
			}
			for _, kv := range page.KeyValues {
				if !yield(kv, nil) {
					return
				}
			}
		}
	}
}

// untilLimit ends the pages at --limit, and applies --timeout to each of them.
func (l *listing) untilLimit(pages iter.Seq2[client.Page, error]) iter.Seq2[client.Page, error] {
	return func(yield func(client.Page, error) bool) {
		limit := cmp.Or(l.limit, math.MaxUint64)
		for page, err := range pages {
			if err != nil {
				yield(client.Page{}, err)
				return
			}
			if l.oldest.Node == "" || page.Index < l.oldest.Index {
				l.oldest = page
			}
			page = firstKeysOf(page, limit-l.listed)
			l.listed += page.Count
			l.watchdog.Renew()
			if !yield(page, nil) || l.listed == limit {
				return
			}
		}
		if l.listed == 0 {
			l.hintIfPattern(l.prefix)
		}
	}
}

// firstKeysOf shortens a page to at most n keys.
func firstKeysOf(page client.Page, n uint64) client.Page {
	if page.Count > n {
		page.Count, page.More = n, false
		page.KeyValues = page.KeyValues[:min(n, uint64(len(page.KeyValues)))]
	}
	return page
}
