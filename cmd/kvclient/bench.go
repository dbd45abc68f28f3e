package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/cli/bench"
)

// maxBenchKey is the largest key size in bytes that a cluster can be configured to accept.
const maxBenchKey = 64 << 10

var benchCommand = group("bench", "Measure throughput and latency.",
	"kvclient bench put --workers 256\nkvclient bench mixed --reads 95 --workers 64 --rate 5000 --duration 1m\nkvclient help bench put\n", benchCommands)

var benchCommands = []*command{
	newBenchCommand("put", "Benchmark writes.", "put"),
	newBenchCommand("get", "Benchmark reads.", "get"),
	newBenchCommand("mixed", "Benchmark a mix of reads and writes.", "get", "put"),
	newBenchCommand("txn", "Benchmark transactions that compare one key and write two.", "txn"),
	newBenchCommand("increment", "Benchmark counter increments.", "increment"),
	newBenchCommand("inbox", "Benchmark inbox messages that each write one key atomically.", "inbox"),
}

// benchOptions holds the flags of a bench command.
type benchOptions struct {
	bench.Options
	verbose bool
	read    readFlags
}

func newBenchCommand(name, summary string, requests ...string) *command {
	return &command{
		name: "bench " + name, summary: summary, examples: "kvclient bench " + name + " --workers 64 --duration 30s\n",
		prepare: func(fs *pflag.FlagSet) runner {
			o := benchOptions{Options: bench.Options{Requests: requests}}
			o.define(fs)
			idleTimeout := idleTimeoutFlag(fs)
			return func(ctx context.Context, a *app, _ []string) error {
				o.Timeout, o.IdleTimeout = a.timeout, idleTimeout(a.timeout)
				if err := o.complete(fs); err != nil {
					return err
				}
				return a.bench(ctx, &o)
			}
		},
	}
}

func (a *app) bench(ctx context.Context, o *benchOptions) error {
	b, err := bench.Open(ctx, a.opener("bench"), o.Options)
	if inUse, ok := errors.AsType[*bench.PrefixInUseError](err); ok {
		return usagef("--under: key %s already exists; choose an unused prefix, because bench deletes its keys",
			quoted(inUse.Key))
	} else if err != nil {
		return err
	}
	a.hint("%s", o.plan())
	err = b.Measure(ctx, benchReporter{a, o})
	if closeErr := b.Close(err == nil); closeErr != nil {
		return errors.Join(err, fmt.Errorf("cleanup failed (run 'kvclient delete --prefix %s'): %w", quoted(o.Under), closeErr))
	}
	return err
}

// plan describes the data that the benchmark writes and whether it is deleted afterwards.
func (o *benchOptions) plan() string {
	end := "will be deleted afterwards"
	if o.Keep {
		end = "will be kept"
	}
	text := fmt.Sprintf("writing keys under %s, which %s", quoted(o.Under), end)
	if o.Sends("inbox") {
		text += fmt.Sprintf("; messages of consumer %s expire after %v", quoted(bench.Consumer), bench.Retention)
	}
	return text
}

func (o *benchOptions) define(fs *pflag.FlagSet) {
	fs.IntVar(&o.Workers, "workers", 1, "number of concurrent requests, 1 to 10000")
	fs.DurationVar(&o.Duration, "duration", 10*time.Second, "how long to measure, unless --ops is given")
	fs.Uint64Var(&o.Ops, "ops", 0, "number of requests to measure; with --duration, stop at whichever comes first")
	fs.DurationVar(&o.WarmUp, "warm-up", time.Second, "how long to send requests before measuring")
	fs.Uint64Var(&o.Rate, "rate", 0, "requests per second, with latency measured from the scheduled time; 0 for no limit")
	fs.Uint64Var(&o.Keys, "keys", 10000, "number of distinct keys")
	fs.IntVar(&o.KeySize, "key-size", 32, "key `size` in bytes, including the --under prefix")
	cli.Size(fs, "key-size")
	if !o.Sends("increment") {
		fs.IntVar(&o.ValueSize, "value-size", 100, "value `size`, such as 100 or 4KiB")
		cli.Size(fs, "value-size")
	}
	if o.Sends("get") {
		o.read.define(fs)
	}
	if len(o.Requests) > 1 {
		fs.IntVar(&o.Reads, "reads", 90, "percentage of requests that are reads")
	}
	fs.StringVar(&o.Under, "under", "", "unused key `prefix` to write under; random by default")
	fs.BoolVar(&o.Keep, "keep", false, "do not delete the keys afterwards")
	fs.BoolVarP(&o.verbose, "verbose", "v", false, "show progress every second (always on in a terminal)")
}

// complete fills in defaults and validates the options before any request is sent.
func (o *benchOptions) complete(fs *pflag.FlagSet) (err error) {
	if fs.Changed("ops") && !fs.Changed("duration") {
		o.Duration = 0
	}
	if !fs.Changed("under") {
		o.Under = "bench/" + rand.Text()[:8] + "/"
	}
	if o.Sends("get") {
		if o.ReadOptions, err = o.read.options(); err != nil {
			return err
		}
	}
	return cmp.Or(checkLoad(o.Workers, o.Duration), o.checkRun(), o.checkData())
}

func (o *benchOptions) checkRun() error {
	switch {
	case o.Duration == 0 && o.Ops == 0:
		return usagef("--duration or --ops must be greater than 0")
	case o.WarmUp < 0:
		return usagef("--warm-up is %v, must not be negative", o.WarmUp)
	case o.Reads < 0 || o.Reads > 100:
		return usagef("--reads is %d, must be 0 to 100", o.Reads)
	}
	return nil
}

func (o *benchOptions) checkData() error {
	shortest := len(o.Under) + len(number(max(o.Keys, 1)-1))
	switch {
	case o.Under == "":
		return usagef("--under is empty; give an unused key prefix")
	case o.Keys == 0:
		return usagef("--keys is 0, must be at least 1")
	case o.KeySize < shortest || o.KeySize > maxBenchKey:
		return usagef("--key-size is %d, must be %d to %d for %d keys under %s", o.KeySize, shortest, maxBenchKey, o.Keys, quoted(o.Under))
	case o.ValueSize < 0 || o.ValueSize > client.MaxRequestBytes:
		return usagef("--value-size is %d, must be 0 to %d", o.ValueSize, client.MaxRequestBytes)
	}
	return nil
}
