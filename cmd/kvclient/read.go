package main

import (
	"cmp"
	"context"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/transport/kvoncev1"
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

// define defines the flags for a read command that does not list keys. Such a command ignores
// --consistent, but must accept the flag for compatibility.
func (r *readFlags) define(fs *pflag.FlagSet) {
	r.defineForListing(fs)
	fs.Lookup("consistent").Hidden = true
}

func (r *readFlags) defineForListing(fs *pflag.FlagSet) {
	r.defineConsistency(fs)
	fs.DurationVar(&r.maxAge, "max-age", 0, "maximum staleness of a serializable read; 0 for no limit")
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
				return a.list(ctx, args[0], true, 0, r)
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
	details:  "PREFIX is literal: * is not a wildcard. With -o table, VALUE is empty unless you pass --values.",
	examples: "kvclient list\nkvclient list session/ --values --limit 20\nkvclient list accounts/ --values --consistent\n", minArgs: 0, maxArgs: 1,
	prepare: func(fs *pflag.FlagSet) runner {
		var r readFlags
		r.defineForListing(fs)
		values := fs.Bool("values", false, "also print the values")
		limit := fs.Uint64("limit", 0, "maximum number of keys to list; 0 for all")
		return func(ctx context.Context, a *app, args []string) error {
			prefix := ""
			if len(args) > 0 {
				prefix = args[0]
			}
			return a.list(ctx, prefix, *values, *limit, r)
		}
	},
}

func (a *app) list(ctx context.Context, prefix string, values bool, limit uint64, r readFlags) error {
	options, err := r.options()
	if err != nil {
		return err
	}
	if !values {
		options = append(options, client.KeysOnly())
	}
	if limit > 0 {
		options = append(options, client.Limit(limit))
	}
	return a.withReadClient(ctx, func(ctx context.Context, c *client.Client) error {
		l := listing{app: a, values: values, limit: limit, keys: []fields{}}
		for page, err := range c.Pages(ctx, prefix, string(kvoncev1.PrefixEnd([]byte(prefix))), options...) {
			if err = cmp.Or(err, a.outputErr()); err != nil {
				return err
			}
			if !l.add(page) {
				break
			}
		}
		return l.end()
	})
}

// listing prints a list of keys. Plain output is streamed; JSON and table output is buffered until
// the end.
type listing struct {
	*app
	values       bool
	limit, count uint64
	keys         []fields
	rows         [][]string
	oldest       client.Page // the page with the lowest log index
}

// add processes a page and reports whether the limit allows more keys.
func (l *listing) add(p client.Page) (more bool) {
	if l.oldest.Node == "" || p.Index < l.oldest.Index {
		l.oldest = p
	}
	for _, kv := range p.KeyValues {
		if l.limit > 0 && l.count == l.limit {
			return false
		}
		l.count++
		l.addKey(kv)
	}
	return l.limit == 0 || l.count < l.limit
}

func (l *listing) addKey(kv client.KeyValue) {
	switch {
	case l.output == "json":
		l.keys = append(l.keys, keyValue(kv, l.values))
	case l.output == "table":
		l.rows = append(l.rows, []string{quoted(kv.Key), number(kv.ModRevision), number(kv.Version), quoted(string(kv.Value))})
	case l.values:
		l.printf("%s\t%s\n", quoted(kv.Key), quoted(string(kv.Value)))
	default:
		l.printf("%s\n", quoted(kv.Key))
	}
}

func (l *listing) end() error {
	switch l.output {
	case "json":
		return l.json(fields{"keys": l.keys}.age(l.oldest.Age).meta(l.oldest.Meta))
	case "table":
		return l.table("KEY REVISION VERSION VALUE", l.rows)
	}
	return nil
}
