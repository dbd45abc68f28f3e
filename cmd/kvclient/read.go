package main

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
)

// readFlags holds the consistency flags of read commands such as get and list.
type readFlags struct {
	consistency string
	maxAge      time.Duration
	consistent  bool
	// given reports whether a flag was set. It is nil unless the command lists keys.
	given func(flag string) bool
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
	r.given = fs.Changed
	fs.BoolVar(&r.consistent, "consistent", false,
		"read all keys at one revision; the default with --values, unless --limit or --reverse is given")
}

func (r *readFlags) options() ([]client.ReadOption, error) {
	switch {
	case r.maxAge < 0:
		return nil, usagef("--max-age is %v, must not be negative", r.maxAge)
	case r.consistency == "linearizable" && r.maxAge > 0:
		return nil, usagef("--max-age requires --consistency serializable")
	case r.consistent && r.consistency != "linearizable":
		return nil, usagef("--consistent requires --consistency linearizable")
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
		fs.Lookup("consistent").Usage = "with --prefix, read all keys at one revision; the default for a linearizable read"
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

With --values, a linearizable listing is a snapshot of one revision, and is printed once it is
complete. Other listings, and those with --limit or --reverse, are printed page by page. Each page
then has its own revision, unless you pass --consistent.`,
	examples: "kvclient list\nkvclient list session/ --values --limit 20\nkvclient list accounts/ --values\n" +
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
