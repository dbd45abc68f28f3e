package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
)

var watchCommand = &command{
	name: "watch", args: "KEY", summary: "Print the changes of a key, prefix or range as they happen.",
	details: `Each line has the revision, the type (put, delete or expire), the key and the value, separated by
tabs. A listing of the existing keys starts with a line of type reset, and ends with one of type
listed. With -o json, each line is a batch.
The watch resumes after a disconnect; --timeout limits only its start. If changes are missing, it
exits with 4, or with --list or --reset lists the keys again.`,
	examples: "kvclient watch config/color\nkvclient watch --prefix config/ --list\n" +
		"kvclient watch --prefix orders/ --after 42 -o json\n",
	minArgs: 1, maxArgs: 1,
	prepare: func(fs *pflag.FlagSet) runner {
		f := &watchFlags{set: fs}
		f.define()
		return func(ctx context.Context, a *app, args []string) error {
			if err := f.check(args[0]); err != nil {
				return err
			}
			return a.watch(ctx, args[0], f)
		}
	},
}

type watchFlags struct {
	set                                    *pflag.FlagSet
	prefix, list, reset, noReset, progress bool
	until, cluster                         string
	after, count                           uint64
	heartbeat                              time.Duration
}

func (f *watchFlags) define() {
	fs := f.set
	fs.BoolVar(&f.prefix, "prefix", false, "watch all keys that start with KEY, which may be empty")
	fs.StringVar(&f.until, "until", "", "watch the keys from KEY up to, but not including, this `key`; empty for no upper bound")
	fs.Uint64Var(&f.after, "after", 0, "start with the first change after this `revision` instead of now")
	fs.StringVar(&f.cluster, "cluster-id", "", "`ID` of the cluster that --after refers to, to detect a restore")
	fs.BoolVar(&f.list, "list", false, "start with a consistent listing of the existing keys")
	fs.BoolVar(&f.reset, "reset", false, "list the keys again when changes are missing, even without --list")
	fs.BoolVar(&f.noReset, "no-reset", false, "exit with 4 when changes are missing, even with --list")
	fs.BoolVar(&f.progress, "progress", false, "also print the revision at the start and with each heartbeat")
	fs.DurationVar(&f.heartbeat, "heartbeat", 10*time.Second, "how often an idle node must respond, 250ms to 1m")
	fs.Uint64Var(&f.count, "count", 0, "exit after this `number` of changes, but first print the rest of the last transaction; 0 for no limit")
}

func (f *watchFlags) check(key string) error {
	switch until := f.set.Changed("until"); {
	case f.prefix && until:
		return usagef("--prefix and --until cannot be combined")
	case f.list && f.set.Changed("after"):
		return usagef("--list and --after cannot be combined: a listing is always at the current revision")
	case f.reset && f.noReset:
		return usagef("--reset and --no-reset cannot be combined")
	case f.cluster != "" && !f.set.Changed("after"):
		return usagef("--cluster-id requires --after")
	case !f.prefix && !until:
		return requireKey(key)
	}
	return nil
}

func (f *watchFlags) options() []client.WatchOption {
	// WatchProgress lets the command detect that the watch has started.
	options := []client.WatchOption{client.WatchProgress(), client.WatchHeartbeat(f.heartbeat), client.WatchCluster(f.cluster)}
	add := func(wanted bool, option client.WatchOption) {
		if wanted {
			options = append(options, option)
		}
	}
	add(f.prefix, client.WatchPrefix())
	add(f.set.Changed("until"), client.WatchUntil(f.until))
	add(f.set.Changed("after"), client.WatchAfter(f.after))
	add(f.list, client.WatchWithListing())
	add(f.reset, client.WatchWithReset())
	add(f.noReset, client.WatchWithoutReset())
	return options
}

func (a *app) watch(ctx context.Context, key string, f *watchFlags) error {
	a.hintIfPattern(key)
	err := a.withReadClient(ctx, func(ctx context.Context, c *client.Client) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		go a.cancelOnClosedPipe(ctx, cancel)
		left := f.count
		for batch, err := range c.Watch(ctx, key, f.options()...) {
			if err != nil {
				return err
			}
			// The watchdog is never resumed, because --timeout applies only until the watch has
			// started.
			a.watchdog.Pause()
			last := f.count > 0 && takeChanges(&batch, &left)
			if len(batch.Events) > 0 || batch.Listing || f.progress {
				err = a.printBatch(batch)
			}
			if err != nil || last || a.outputErr() != nil {
				return err
			}
		}
		return nil
	})
	switch {
	case a.outputErr() != nil:
		return a.outputErr()
	case ctx.Err() != nil && errors.Is(err, context.Canceled):
		return &exitError{error: err, code: exitInterrupted, silent: true}
	}
	return err
}

// takeChanges subtracts the number of changes in a batch from the number left to print, and reports
// whether this is the last batch to print. If so, it truncates the batch at the end of a revision,
// so that the batch's revision is still a valid point from which to resume the watch.
func takeChanges(b *client.WatchBatch, left *uint64) (last bool) {
	if b.Listing {
		return false
	}
	if n := uint64(len(b.Events)); n < *left {
		*left -= n
		return false
	}
	end := int(*left)
	b.Revision = b.Events[end-1].ModRevision
	for end < len(b.Events) && b.Events[end].ModRevision == b.Revision {
		end++
	}
	b.Events = b.Events[:end]
	return true
}

func (a *app) printBatch(b client.WatchBatch) error {
	if a.output == "json" {
		return a.json(batchFields(b))
	}
	a.print(batchText(b))
	return nil
}

func batchText(b client.WatchBatch) string {
	var text strings.Builder
	if b.Reset {
		fmt.Fprintf(&text, "%d\treset\n", b.Revision)
	}
	for _, e := range b.Events {
		fmt.Fprintf(&text, "%d\t%v\t%s", e.ModRevision, e.Type, quoted(e.Key))
		if e.Type == client.EventPut {
			text.WriteString("\t" + quoted(string(e.Value)))
		}
		text.WriteByte('\n')
	}
	switch {
	case b.Listing && !b.More:
		fmt.Fprintf(&text, "%d\tlisted\n", b.Revision)
	case !b.Listing && len(b.Events) == 0:
		fmt.Fprintf(&text, "%d\tprogress\n", b.Revision)
	}
	return text.String()
}

func batchFields(b client.WatchBatch) fields {
	events := make([]fields, len(b.Events))
	for i, e := range b.Events {
		if e.Type == client.EventPut {
			events[i] = keyValue(e.KeyValue, true)
		} else {
			events[i] = fields{"mod_revision": e.ModRevision}
			events[i].bytes("key", []byte(e.Key))
		}
		events[i]["type"] = e.Type.String()
	}
	return fields{"events": events, "revision": b.Revision, "cluster_id": b.ClusterID,
		"reset": b.Reset, "listing": b.Listing, "more": b.More}
}
