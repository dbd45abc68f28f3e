package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"slices"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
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

// benchOptions holds the flags of a bench command. Its requests field lists the request types to
// send.
type benchOptions struct {
	requests           []string
	workers            int
	ops, rate          uint64
	duration, warmUp   time.Duration
	keys               uint64
	keySize, valueSize int
	reads              int
	under              string
	keep, verbose      bool
	read               readFlags
	readOptions        []client.ReadOption
	// idleTimeout is how long the cluster may be unresponsive.
	idleTimeout time.Duration
}

func newBenchCommand(name, summary string, requests ...string) *command {
	return &command{
		name: "bench " + name, summary: summary, examples: "kvclient bench " + name + " --workers 64 --duration 30s\n",
		prepare: func(fs *pflag.FlagSet) runner {
			o := benchOptions{requests: requests}
			o.define(fs)
			idleTimeout := idleTimeoutFlag(fs)
			return func(ctx context.Context, a *app, _ []string) error {
				o.idleTimeout = idleTimeout(a.timeout)
				if err := o.complete(fs); err != nil {
					return err
				}
				return a.bench(ctx, o)
			}
		},
	}
}

func (o *benchOptions) sends(request string) bool { return slices.Contains(o.requests, request) }

func (o *benchOptions) define(fs *pflag.FlagSet) {
	fs.IntVar(&o.workers, "workers", 1, "number of concurrent requests, 1 to 10000")
	fs.DurationVar(&o.duration, "duration", 10*time.Second, "how long to measure, unless --ops is given")
	fs.Uint64Var(&o.ops, "ops", 0, "number of requests to measure; with --duration, stop at whichever comes first")
	fs.DurationVar(&o.warmUp, "warm-up", time.Second, "how long to send requests before measuring")
	fs.Uint64Var(&o.rate, "rate", 0, "requests per second, with latency measured from the scheduled time; 0 for no limit")
	fs.Uint64Var(&o.keys, "keys", 10000, "number of distinct keys")
	fs.IntVar(&o.keySize, "key-size", 32, "key `size` in bytes, including the --under prefix")
	cli.Size(fs, "key-size")
	if !o.sends("increment") {
		fs.IntVar(&o.valueSize, "value-size", 100, "value `size`, such as 100 or 4KiB")
		cli.Size(fs, "value-size")
	}
	if o.sends("get") {
		o.read.define(fs)
	}
	if len(o.requests) > 1 {
		fs.IntVar(&o.reads, "reads", 90, "percentage of requests that are reads")
	}
	fs.StringVar(&o.under, "under", "", "unused key `prefix` to write under; random by default")
	fs.BoolVar(&o.keep, "keep", false, "do not delete the keys afterwards")
	fs.BoolVarP(&o.verbose, "verbose", "v", false, "show progress every second (always on in a terminal)")
}

// complete fills in defaults and validates the options before any request is sent.
func (o *benchOptions) complete(fs *pflag.FlagSet) (err error) {
	if fs.Changed("ops") && !fs.Changed("duration") {
		o.duration = 0
	}
	if !fs.Changed("under") {
		o.under = "bench/" + rand.Text()[:8] + "/"
	}
	if o.sends("get") {
		if o.readOptions, err = o.read.options(); err != nil {
			return err
		}
	}
	return cmp.Or(checkLoad(o.workers, o.duration), o.checkRun(), o.checkData())
}

func (o *benchOptions) checkRun() error {
	switch {
	case o.duration == 0 && o.ops == 0:
		return usagef("--duration or --ops must be greater than 0")
	case o.warmUp < 0:
		return usagef("--warm-up is %v, must not be negative", o.warmUp)
	case o.reads < 0 || o.reads > 100:
		return usagef("--reads is %d, must be 0 to 100", o.reads)
	}
	return nil
}

func (o *benchOptions) checkData() error {
	shortest := len(o.under) + len(number(max(o.keys, 1)-1))
	switch {
	case o.under == "":
		return usagef("--under is empty; give an unused key prefix")
	case o.keys == 0:
		return usagef("--keys is 0, must be at least 1")
	case o.keySize < shortest || o.keySize > maxBenchKey:
		return usagef("--key-size is %d, must be %d to %d for %d keys under %s", o.keySize, shortest, maxBenchKey, o.keys, quoted(o.under))
	case o.valueSize < 0 || o.valueSize > client.MaxRequestBytes:
		return usagef("--value-size is %d, must be 0 to %d", o.valueSize, client.MaxRequestBytes)
	}
	return nil
}
