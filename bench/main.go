// Command bench compares kvonce with other systems under the same load. It runs three nodes of each
// on this machine, with new data directories in each round. From the repository root:
//
//	go run -C bench . dedup   # deduplicating messages: etcd, PostgreSQL and Valkey
//	go run -C bench . breadth # many operations through every interface: etcd
//	go run -C bench . batch   # messages, writes and failover: the last release
//	go run -C bench . fleet   # faults and overload with many clients: etcd and the last release
//	go run -C bench . import  # importing and exporting keys: batches
//	go run -C bench . ledger  # transfers with entries in commit order: a read first, and etcd
//	go run -C bench .         # keys, watches, locks and failover: etcd
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

// largeRounds is the maximum number of rounds with the large dataset.
const largeRounds = 2

// options holds the command-line flags.
type options struct {
	rounds    int
	kills     int
	duration  time.Duration
	fill      int64
	largeKeys int64
	output    string
	svg       string
	dirFlag
}

func main() {
	ctx, stop := harness.Interruptible()
	defer stop()
	if err := runCommand(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", cmp.Or(context.Cause(ctx), err))
		os.Exit(1)
	}
}

func runCommand(ctx context.Context) error {
	c, err := parseCommand(os.Args[1:])
	if err != nil {
		return err
	}
	port, release, err := freeport.Reserve()
	if err != nil {
		return err
	}
	defer release()
	return harness.InTempDir(c.parentDir(), "kvonce-bench-", func(dir string) error { return c.run(ctx, dir, port) })
}

// command is a parsed command line.
type command interface {
	parentDir() string
	// run gets a temporary directory in parentDir, and the first of a block of free ports.
	run(ctx context.Context, dir string, port int) error
}

func parseCommand(args []string) (command, error) {
	if len(args) == 0 {
		return parseOptions(), nil
	}
	switch name, flags := args[0], args[1:]; name {
	case "batch":
		return parseBatch(flags)
	case "breadth":
		return parseBreadth(flags)
	case "dedup":
		return parseDedup(flags)
	case "fleet":
		return parseFleet(flags)
	case "import":
		return parseImport(flags)
	case "ledger":
		return parseLedger(flags)
	}
	return parseOptions(), nil
}

// dirFlag is the flag -dir, which every command has.
type dirFlag struct{ dir string }

func (f *dirFlag) defineDir(fs *flag.FlagSet) {
	fs.StringVar(&f.dir, "dir", "/var/tmp", harness.DirUsage)
}

func (f dirFlag) parentDir() string { return f.dir }

func parseOptions() (o options) {
	flag.IntVar(&o.rounds, "rounds", 3, "number of rounds")
	flag.DurationVar(&o.duration, "duration", 15*time.Second,
		"duration of each load; watches, locks and refreshes use multiples of at most 3s")
	flag.Int64Var(&o.fill, "fill", 30_000, "writes before memory is measured and the loads start; at least 10000")
	flag.Int64Var(&o.largeKeys, "many", 1_000_000, "keys in the large-dataset rounds; 0 skips them")
	flag.IntVar(&o.kills, "kills", 45, "leader kills for the failover percentiles; 0 skips them")
	flag.StringVar(&o.output, "o", "table", "output format: table or json")
	flag.StringVar(&o.svg, "svg", "", "write a chart to this file, relative to the bench directory")
	o.defineDir(flag.CommandLine)
	flag.Usage = func() {
		logf("Usage:\n  bench dedup [flags]   deduplicate messages; see bench dedup -help\n" +
			"  bench breadth [flags] compare every interface with etcd's; see bench breadth -help\n" +
			"  bench batch [flags]   compare loads with the last release; see bench batch -help\n" +
			"  bench fleet [flags]   measure faults and overload with many clients; see bench fleet -help\n" +
			"  bench import [flags]  compare an import and an export with batches; see bench import -help\n" +
			"  bench ledger [flags]  compare put_next with a read first and with etcd; see bench ledger -help\n" +
			"  bench [flags]         compare keys, watches, locks and failover with etcd\n\nFlags:")
		flag.PrintDefaults()
	}
	flag.Parse()
	if err := o.validate(flag.Args()); err != nil {
		logf("bench: %v", err)
		os.Exit(2)
	}
	return o
}

func (o options) validate(args []string) error {
	switch {
	case o.output != "table" && o.output != "json":
		return fmt.Errorf("-o is %q, but must be table or json", o.output)
	case o.largeKeys < 0:
		return fmt.Errorf("-many is %d, but must be at least 0", o.largeKeys)
	case o.fill < keys:
		return fmt.Errorf("-fill is %d, but must be at least %d", o.fill, keys)
	}
	return validateCommon(args, o.rounds, o.duration)
}

// validateCommon checks the arguments and flags that all commands have.
func validateCommon(args []string, rounds int, duration time.Duration) error {
	switch {
	case len(args) > 0:
		return fmt.Errorf("unexpected argument %q; see -help", args[0])
	case rounds < 1:
		return fmt.Errorf("-rounds is %d, but must be at least 1", rounds)
	case duration <= 0:
		return fmt.Errorf("-duration is %v, but must be positive", duration)
	}
	return nil
}

func (o options) run(ctx context.Context, dir string, port int) error {
	if err := buildSystems(ctx, dir); err != nil {
		return err
	}
	var r results
	e, err := newEncryption(filepath.Join(dir, "certs"))
	if err != nil {
		return err
	}
	for i := range o.rounds {
		logf("round %d of %d", i+1, o.rounds)
		if err := round(ctx, steps(o), nil, dir, port, &r); err != nil {
			return err
		}
		if err := round(ctx, coordination(o), nil, dir, port, &r); err != nil {
			return err
		}
		if err := round(ctx, encrypted(o), e, dir, port, &r); err != nil {
			return err
		}
	}
	if o.kills > 0 {
		kills := []step{writeAllKeys, failovers("failover, Go client", o.kills, goWriter), failovers("failover, HTTP", o.kills, httpWriter)}
		if err := round(ctx, kills, nil, dir, port, &r); err != nil {
			return err
		}
	}
	rounds := min(largeRounds, o.rounds)
	if o.largeKeys == 0 {
		rounds = 0
	}
	for i := range rounds {
		logf("round %d of %d with %d keys", i+1, rounds, o.largeKeys)
		if err := large(ctx, o, dir, port, &r); err != nil {
			return err
		}
	}
	if o.svg != "" {
		if err := r.save(o.svg); err != nil {
			return err
		}
	}
	return r.write(os.Stdout, o.output)
}

// buildSystems builds the server of each system in dir, under the system's name.
func buildSystems(ctx context.Context, dir string) error {
	logf("building kvnode and etcd; the first time takes minutes")
	for _, s := range systems {
		if err := build(ctx, filepath.Join(dir, s.name), s); err != nil {
			return err
		}
	}
	return nil
}

// build omits C code, as the releases of both systems do.
func build(ctx context.Context, path string, s system) error {
	_, err := harness.GoBuild(ctx, s.module, []string{"CGO_ENABLED=0"}, "-o", path, s.source)
	return err
}

// measureEach continues after a failure, so that one error does not waste the rest of a long run.
func measureEach[T any](ctx context.Context, items []T, measure func(T) error) (failures error) {
	for _, item := range items {
		if err := measure(item); ctx.Err() != nil {
			return context.Cause(ctx)
		} else if err != nil {
			logf("FAILED: %v", err)
			failures = errors.Join(failures, err)
		}
	}
	return failures
}

func logf(format string, args ...any) { fmt.Fprintf(os.Stderr, format+"\n", args...) }
