// Command bench compares kvonce with other systems under the same load. It runs three nodes of each
// on this machine, with new data directories in each round. From the repository root:
//
//	go run -C bench . dedup   # deduplicating messages: etcd, PostgreSQL and Valkey
//	go run -C bench .         # keys, watches, locks and failover: etcd
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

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
	dir       string
}

const dirUsage = "parent of the temporary data directories; use a disk, not tmpfs"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := runCommand(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", cmp.Or(context.Cause(ctx), err))
		os.Exit(1)
	}
}

func runCommand(ctx context.Context) error {
	if len(os.Args) < 2 || os.Args[1] != "dedup" {
		o := parseOptions()
		return inWorkspace(o.dir, func(dir string, port int) error { return run(ctx, o, dir, port) })
	}
	o, err := parseDedup(os.Args[2:])
	if err != nil {
		return err
	}
	return inWorkspace(o.dir, func(dir string, port int) error { return runDedup(ctx, o, dir, port) })
}

func parseOptions() (o options) {
	flag.IntVar(&o.rounds, "rounds", 3, "number of rounds")
	flag.DurationVar(&o.duration, "duration", 1500*time.Millisecond, "duration of each load")
	flag.Int64Var(&o.fill, "fill", 30_000, "writes before memory is measured and the loads start; at least 10000")
	flag.Int64Var(&o.largeKeys, "many", 1_000_000, "keys in the large-dataset rounds; 0 skips them")
	flag.IntVar(&o.kills, "kills", 45, "leader kills for the failover percentiles; 0 skips them")
	flag.StringVar(&o.output, "o", "table", "output format: table or json")
	flag.StringVar(&o.svg, "svg", "", "write a chart to this file, relative to the bench directory")
	flag.StringVar(&o.dir, "dir", "/var/tmp", dirUsage)
	flag.Usage = func() {
		logf("Usage:\n  bench dedup [flags]   deduplicate messages; see bench dedup -help\n" +
			"  bench [flags]         compare keys, watches, locks and failover with etcd\n\nFlags:")
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() > 0 || o.output != "table" && o.output != "json" || o.rounds < 1 || o.duration <= 0 || o.largeKeys < 0 || o.fill < keys {
		flag.Usage()
		os.Exit(2)
	}
	return o
}

// inWorkspace calls f with a temporary directory in parent and a block of free ports.
func inWorkspace(parent string, f func(dir string, port int) error) (err error) {
	dir, err := filepath.Abs(parent)
	if err != nil {
		return err
	}
	if dir, err = os.MkdirTemp(dir, "kvonce-bench-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	port, release, err := freeport.Reserve()
	if err != nil {
		return err
	}
	defer release()
	return f(dir, port)
}

func run(ctx context.Context, o options, dir string, port int) error {
	logf("building kvnode and etcd; the first time takes minutes")
	for _, s := range systems {
		if err := build(ctx, filepath.Join(dir, s.name), s); err != nil {
			return err
		}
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

func build(ctx context.Context, path string, s system) error {
	cmd := exec.CommandContext(ctx, "go", "build", "-C", s.module, "-o", path, s.source)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%v (must run in the bench directory): %w\n%s", cmd, err, out)
	}
	return nil
}

func logf(format string, args ...any) { fmt.Fprintf(os.Stderr, format+"\n", args...) }
