package main

import (
	"cmp"
	"context"
	"iter"
	"math"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
)

// readFlags holds the consistency flags of read commands such as get and list.
type readFlags struct {
	consistency string
	maxAge      time.Duration
	consistent  bool
}

func (r *readFlags) defineConsistency(fs *pflag.FlagSet) {
	fs.StringVar(&r.consistency, "consistency", "linearizable",
		"`level`: linearizable, or serializable (needs no leader, but may be stale)")
	cli.Enum(fs, "consistency", flagValues["--consistency"]...)
}

func (r *readFlags) define(fs *pflag.FlagSet) {
	r.defineConsistency(fs)
	fs.DurationVar(&r.maxAge, "max-age", 0, "maximum staleness of a serializable read; 0 for no limit")
}

func (r *readFlags) defineForListing(fs *pflag.FlagSet) {
	r.define(fs)
	fs.BoolVar(&r.consistent, "consistent", false, "read all keys at one revision, however many there are")
}

func (r *readFlags) options() ([]client.ReadOption, error) {
	switch {
	case r.maxAge < 0:
		return nil, usagef("--max-age is %v, must not be negative", r.maxAge)
	case r.consistency == "linearizable" && r.maxAge > 0:
		return nil, usagef("--max-age requires --consistency serializable")
	case r.consistent && r.consistency != "linearizable":
		return nil, usagef("--consistent requires --consistency linearizable")
	case r.consistent:
		return []client.ReadOption{client.Consistent()}, nil
	case r.consistency == "linearizable":
		return nil, nil
	case r.maxAge > 0:
		return []client.ReadOption{client.MaxAge(r.maxAge)}, nil
	}
	return []client.ReadOption{client.Serializable()}, nil
}

var getCommand = &command{
	name: "get", args: "KEY", summary: "Print the value of a key.",
	details:  "The value is printed byte for byte. Exits with 3 if the key does not exist.",
	examples: "kvclient get greeting\nkvclient get --prefix session/\nkvclient get greeting --consistency serializable -o json\n", minArgs: 1, maxArgs: 1,
	prepare: func(fs *pflag.FlagSet) runner {
		var r readFlags
		r.defineForListing(fs)
		fs.Lookup("consistent").Usage = "with --prefix, read all keys at one revision, however many there are"
		prefix := fs.Bool("prefix", false, "print all keys that start with KEY, with their values")
		return func(ctx context.Context, a *app, args []string) error {
			if *prefix {
				l := listing{app: a, values: true, flags: r}
				return l.printPrefix(ctx, args[0])
			}
			return a.get(ctx, args[0], r)
		}
	},
}

func (a *app) get(ctx context.Context, key string, r readFlags) error {
	if err := requireKey(key); err != nil {
		return err
	}
	options, err := r.options()
	if err != nil {
		return err
	}
	return a.withReadClient(ctx, func(ctx context.Context, c *client.Client) error {
		got, err := c.Get(ctx, key, options...)
		if err != nil {
			return err
		}
		return a.printResult(a.formatValue(got.Value), keyValue(got.KeyValue, true).age(got.Age), got.Meta)
	})
}

var listCommand = &command{
	name: "list", args: "[PREFIX]", summary: "List the keys that start with a prefix, in byte order.",
	details: `PREFIX is literal: * is not a wildcard. With -o table, VALUE is empty unless you pass --values.
Keys are read in pages, so a list is not a snapshot unless you pass --consistent.`,
	examples: "kvclient list\nkvclient list session/ --values --limit 20\nkvclient list accounts/ --values --consistent\n" +
		"kvclient list session/ --count\nkvclient list orders/ --reverse --limit 1\n" +
		"kvclient list orders/ --after orders/1041\n",
	minArgs: 0, maxArgs: 1,
	prepare: func(fs *pflag.FlagSet) runner {
		var r readFlags
		r.defineForListing(fs)
		values := fs.Bool("values", false, "also print the values")
		limit := fs.Uint64("limit", 0, "maximum number of keys to list or count; 0 for all")
		reverse := fs.Bool("reverse", false, "start with the last key; not with --consistent")
		count := fs.Bool("count", false, "print only the number of keys")
		after := fs.String("after", "", "continue a listing after this `KEY`, which must start with PREFIX; with --reverse, list the keys before it")
		return func(ctx context.Context, a *app, args []string) error {
			if *count && *values {
				return usagef("--count cannot be combined with --values")
			}
			if *reverse && r.consistent {
				return usagef("--reverse cannot be combined with --consistent")
			}
			prefix := ""
			if len(args) > 0 {
				prefix = args[0]
			}
			if *after != "" && !strings.HasPrefix(*after, prefix) {
				return usagef("--after needs a whole key that starts with %q, not %q", prefix, *after)
			}
			l := listing{app: a, values: *values, count: *count, reverse: *reverse, limit: *limit, after: *after, flags: r}
			return l.printPrefix(ctx, prefix)
		}
	},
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
	start, end := l.keyRange()
	return l.withReadClient(ctx, func(ctx context.Context, c *client.Client) error {
		return l.printPages(c.Pages(ctx, start, end, options...))
	})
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
}

func (l *listing) printPages(pages iter.Seq2[client.Page, error]) error {
	if l.count {
		return l.printCount(pages)
	}
	switch l.output {
	case "json":
		// The oldest page's metadata precedes the keys, and any serializable page can be the oldest.
		// A consistent listing holds a snapshot on the node, so it should not wait for a slow reader.
		e := envelope{name: "keys", deferred: l.flags.consistency == "serializable" || l.flags.consistent,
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

// printPlain prints each page with one write, as soon as it arrives.
func (l *listing) printPlain(pages iter.Seq2[client.Page, error]) error {
	for page, err := range l.untilLimit(pages) {
		if err = cmp.Or(err, l.outputErr()); err != nil {
			return err
		}
		var lines strings.Builder
		for _, kv := range page.KeyValues {
			lines.WriteString(quoted(kv.Key))
			if l.values {
				lines.WriteString("\t" + quoted(string(kv.Value)))
			}
			lines.WriteByte('\n')
		}
		l.print(lines.String())
	}
	return nil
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
		var count uint64
		for page, err := range pages {
			if err != nil {
				yield(client.Page{}, err)
				return
			}
			if l.oldest.Node == "" || page.Index < l.oldest.Index {
				l.oldest = page
			}
			l.watchdog.Renew()
			page = firstKeysOf(page, limit-count)
			count += page.Count
			if !yield(page, nil) || count == limit {
				return
			}
		}
		if count == 0 {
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
