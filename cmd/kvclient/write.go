package main

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
)

// maxStdin limits the bytes read from standard input. The cluster's own limits are lower.
const maxStdin = client.MaxRequestBytes

// requireKey rejects an empty key before any request is sent.
func requireKey(key string) error {
	if key == "" {
		return usagef("KEY is empty")
	}
	return nil
}

// readStdin reads all of standard input. If standard input is a terminal, it returns a usage error
// instead. The "what" argument describes the expected input in that error.
func (a *app) readStdin(what string) ([]byte, error) {
	if isTerminal(a.stdin) {
		return nil, usagef("standard input is a terminal; supply %s through a pipe or a redirect", what)
	}
	b, err := io.ReadAll(io.LimitReader(a.stdin, maxStdin+1))
	if err != nil {
		return nil, fmt.Errorf("standard input: %w", err)
	}
	if len(b) > maxStdin {
		return nil, failure("", "REQUEST_TOO_LARGE", client.NotApplied, "standard input exceeds the limit of %d bytes", maxStdin)
	}
	return b, nil
}

// value returns the value for the "put" command, which is normally the second argument. If that
// argument is "-" and does not follow "--", the value is read from standard input. If the argument
// is missing, the value is also read from standard input, but a hint is printed. A missing argument
// may be caused by an empty shell variable, in which case the command would consume the input of an
// enclosing loop, or erase the value if there is no input.
func (a *app) value(args []string, literal bool) ([]byte, error) {
	switch {
	case len(args) > 1 && (args[1] != "-" || literal):
		return []byte(args[1]), nil
	case len(args) > 1:
		return a.readStdin("the value")
	case isTerminal(a.stdin):
		return nil, usagef("VALUE is missing, and standard input is a terminal")
	}
	a.hint("reading the value of %s from standard input; pass - to silence this note, or \"\" for an empty value", quoted(args[0]))
	value, err := a.readStdin("the value")
	if err == nil && len(value) == 0 {
		return nil, usagef(`VALUE is missing, and standard input is empty; ` +
			`pass - to accept empty input, or "" for an empty value`)
	}
	return value, err
}

var putCommand = &command{
	name: "put", args: "KEY [VALUE]", summary: "Set the value of a key.",
	details: `Reads the value from standard input if VALUE is - or omitted. Only - accepts empty input.

With --ephemeral, kvclient keeps running. On SIGHUP, SIGINT, SIGQUIT or SIGTERM it deletes the key
and exits with 0. It exits with 5 if the key expires, or if another client deletes or changes it.`,
	examples: "kvclient put greeting olá\nkvclient put --ttl 10m session/7 open\nkvclient put --ephemeral services/api/1 10.0.0.7:8080\n" +
		"date | kvclient put now -\nkvclient put minus -- -  # stores a literal hyphen\n",
	minArgs: 1, maxArgs: 2, writes: true,
	prepare: func(fs *pflag.FlagSet) runner {
		ttl := fs.Duration("ttl", 0, "expire the key after this much cluster time; 0 for never. "+
			"With --ephemeral, how long the key outlives a crash; 10s by default")
		ephemeral := fs.Bool("ephemeral", false, "keep running, and hold the key only for as long as kvclient runs")
		keepTTL := fs.Bool("keep-ttl", false, "leave the key's expiry as it is; exit with 3 if the key does not exist")
		prev := fs.Bool("prev", false, "print the previous value, if any")
		return func(ctx context.Context, a *app, args []string) error {
			if err := requireKey(args[0]); err != nil {
				return err
			}
			if *ttl < 0 {
				return usagef("--ttl is %v, must not be negative", *ttl)
			}
			expiry := client.TTL(*ttl)
			if *keepTTL {
				expiry = client.KeepTTL()
			}
			if *keepTTL && (*ephemeral || fs.Changed("ttl")) {
				return usagef("--keep-ttl cannot be combined with --ttl or --ephemeral")
			}
			if *ephemeral && a.journal != "" {
				return usagef("--ephemeral cannot be combined with a journal, because the key must not outlive the process")
			}
			dash := fs.ArgsLenAtDash()
			value, err := a.value(args, dash == 0 || dash == 1)
			if err != nil {
				return err
			}
			if *ephemeral {
				return a.putEphemeral(ctx, args[0], value, *ttl, *prev)
			}
			return a.write(ctx, func(ctx context.Context, c client.Commands) error {
				_, err := a.putAndPrint(ctx, c, args[0], value, *prev, expiry)
				return err
			})
		}
	},
}

func (a *app) putAndPrint(ctx context.Context, c client.Commands, key string, value []byte, prev bool,
	options ...client.PutOption) (client.PutResult, error) {
	if prev {
		options = append(options, client.ReturnPrevious())
	}
	r, err := c.Put(ctx, key, value, options...)
	switch {
	case err != nil:
		return r, err
	case !prev:
		return r, a.printResult("OK\n", fields{}, r.Meta)
	case r.Previous == nil:
		a.hint("%s had no previous value", quoted(key))
		return r, a.printResult("", fields{}, r.Meta)
	}
	return r, a.printResult(a.formatValue(r.Previous.Value), fields{"previous": keyValue(*r.Previous, true)}, r.Meta)
}

// formatValue returns value unchanged, adding a newline only if standard output is a terminal.
func (a *app) formatValue(value []byte) string {
	if isTerminal(a.stdout.Writer) {
		return string(value) + "\n"
	}
	return string(value)
}

var refreshCommand = &command{
	name: "refresh", args: "KEY", summary: "Set the expiry of a key, without changing its value or waking watchers.",
	details:  "Requires --ttl. Exits with 3 if the key does not exist or has expired.",
	examples: "kvclient refresh session/7 --ttl 10m\n", minArgs: 1, maxArgs: 1, writes: true,
	prepare: func(fs *pflag.FlagSet) runner {
		ttl := fs.Duration("ttl", 0, "expire the key after this much cluster time from now")
		return func(ctx context.Context, a *app, args []string) error { return a.refresh(ctx, args[0], *ttl) }
	},
}

func (a *app) refresh(ctx context.Context, key string, ttl time.Duration) error {
	if err := requireKey(key); err != nil {
		return err
	}
	if ttl <= 0 {
		return usagef("--ttl is required, and must be positive")
	}
	return a.write(ctx, func(ctx context.Context, c client.Commands) error {
		meta, err := c.Refresh(ctx, key, ttl)
		if err != nil {
			return err
		}
		return a.printResult("OK\n", fields{}, meta)
	})
}

var deleteCommand = &command{
	name: "delete", args: "KEY", summary: "Delete a key or a prefix, and print the number of keys deleted.",
	examples: "kvclient delete greeting\nkvclient delete --prefix session/\n", minArgs: 1, maxArgs: 1, writes: true,
	prepare: func(fs *pflag.FlagSet) runner {
		prefix := fs.Bool("prefix", false, "delete all keys that start with KEY")
		return func(ctx context.Context, a *app, args []string) error { return a.remove(ctx, args[0], *prefix) }
	},
}

func (a *app) remove(ctx context.Context, key string, prefix bool) error {
	if err := requireKey(key); err != nil {
		return err
	}
	return a.write(ctx, func(ctx context.Context, c client.Commands) error {
		var r client.DeleteResult
		var err error
		if prefix {
			r, err = c.DeletePrefix(ctx, key)
		} else {
			r, err = c.Delete(ctx, key)
		}
		if err != nil {
			return err
		}
		if r.Deleted == 0 {
			a.hintIfPattern(key)
		}
		return a.printResult(number(r.Deleted)+"\n", fields{"deleted": r.Deleted}, r.Meta)
	})
}

var incrCommand = &command{
	name: "incr", args: "KEY", summary: "Increment an integer and print the new value. A missing key counts as 0.",
	examples: "kvclient incr visits\nkvclient incr stock --by -3 --min 0\n", minArgs: 1, maxArgs: 1, writes: true,
	prepare: func(fs *pflag.FlagSet) runner {
		by := fs.Int64("by", 1, "amount to add; may be negative")
		minimum := fs.Int64("min", 0, "fail without a change if the result would be below this; no minimum by default")
		return func(ctx context.Context, a *app, args []string) error {
			return a.increment(ctx, args[0], func(ctx context.Context, c client.Commands) (client.IncrementResult, error) {
				if fs.Changed("min") {
					return c.IncrementWithMin(ctx, args[0], *by, *minimum)
				}
				return c.Increment(ctx, args[0], *by)
			})
		}
	},
}

func (a *app) increment(ctx context.Context, key string, add func(context.Context, client.Commands) (client.IncrementResult, error)) error {
	if err := requireKey(key); err != nil {
		return err
	}
	return a.write(ctx, func(ctx context.Context, c client.Commands) error {
		r, err := add(ctx, c)
		if err != nil {
			return err
		}
		return a.printResult(strconv.FormatInt(r.Value, 10)+"\n", fields{"value": r.Value}, r.Meta)
	})
}

var appendCommand = &command{
	name: "append", args: "KEY SUFFIX", summary: "Append to a value and print its new length. A missing key counts as empty.",
	examples: "kvclient append log 'one more line'\n", minArgs: 2, maxArgs: 2, writes: true,
	prepare: noFlags(func(ctx context.Context, a *app, args []string) error { return a.append(ctx, args[0], args[1]) }),
}

func (a *app) append(ctx context.Context, key, suffix string) error {
	if err := requireKey(key); err != nil {
		return err
	}
	return a.write(ctx, func(ctx context.Context, c client.Commands) error {
		r, err := c.Append(ctx, key, []byte(suffix))
		if err != nil {
			return err
		}
		return a.printResult(number(r.Length)+"\n", fields{"length": r.Length}, r.Meta)
	})
}

var casCommand = &command{
	name: "cas", args: "KEY NEW", summary: "Compare and swap: set a key only if a condition holds.",
	details: "Requires one of --expect, --expect-version and --absent. Exits with 4 if the condition fails.\n" +
		"A successful swap removes the key's TTL; to set or keep one, use 'kvclient txn' with ttl_ms or keep_ttl.",
	examples: "kvclient cas greeting hello --expect olá\nkvclient cas leader me --absent\n", minArgs: 2, maxArgs: 2, writes: true,
	prepare: func(fs *pflag.FlagSet) runner {
		o := casOptions{set: fs.Changed}
		fs.StringVar(&o.expect, "expect", "", "require the key to have this `value`")
		fs.Uint64Var(&o.version, "expect-version", 0, "require the key to have this `version`")
		fs.BoolVar(&o.absent, "absent", false, "require that the key does not exist")
		return func(ctx context.Context, a *app, args []string) error { return a.cas(ctx, args[0], args[1], o) }
	},
}

type casOptions struct {
	expect  string
	version uint64
	absent  bool
	set     func(flag string) bool
}

// condition returns the comparison that the flags specify. Exactly one of --expect,
// --expect-version and --absent must be given.
func (o *casOptions) condition(key string) (c client.Cmp, err error) {
	n := 0
	if o.set("expect") {
		n++
		c = client.Value(key).Equals([]byte(o.expect))
	}
	if o.set("expect-version") {
		n++
		c = client.Version(key).Equals(o.version)
	}
	if o.absent {
		n++
		c = client.Absent(key)
	}
	if n != 1 {
		return c, usagef("exactly one of --expect, --expect-version and --absent must be given")
	}
	return c, nil
}

func (a *app) cas(ctx context.Context, key, value string, o casOptions) error {
	if err := requireKey(key); err != nil {
		return err
	}
	condition, err := o.condition(key)
	if err != nil {
		return err
	}
	return a.write(ctx, func(ctx context.Context, c client.Commands) error {
		r, err := c.CompareAndSwap(ctx, condition, []byte(value))
		if err != nil {
			return err
		}
		return a.printResult("OK\n", fields{}, r.Meta)
	})
}
