// Command inbox measures kvonce with many finished messages stored: memory, disk, restart,
// throughput and follower catch-up. It also compares plain writes and build time with an earlier
// commit. It needs Linux and the Git history. From the repository root:
//
//	go run -C bench ./inbox --records 10000000 --base 0d8a497
//	go run -C bench ./inbox --records 100000000 --nodes 1 --measure footprint,restart
//
// With the argument "backup", it measures the continuous backup against its targets instead:
//
//	go run -C bench ./inbox backup
//	go run -C bench ./inbox backup --measure loss,shipping --rounds 10
//
// With the argument "release", it compares throughput and CPU time with the latest release, both
// with an empty inbox and with a large one in which records expire:
//
//	go run -C bench ./inbox release
//
// That comparison also measures how a redelivery of old messages delays another client:
//
//	go run -C bench ./inbox release --measure redelivery --records 1000000
//
// Progress goes to standard error, and a Markdown table to standard output.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

func main() {
	log.SetFlags(log.Ltime)
	o, err := parseOptions(os.Args[1:])
	if errors.Is(err, flag.ErrHelp) {
		return
	} else if err != nil {
		fmt.Fprintln(os.Stderr, "inbox:", err)
		os.Exit(2)
	}
	if err := run(o, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "inbox:", err)
		os.Exit(1)
	}
}

func run(o options, out io.Writer) error {
	ctx, stop := harness.Interruptible()
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	if err := requireFreeSpace(o.dir, o.diskEstimate()); err != nil {
		return err
	}
	return harness.InTempDir(o.dir, "kvonce-inbox-", func(dir string) error {
		b := &benchmark{options: o, workDir: dir}
		err := b.run(ctx)
		// A late failure must not discard the results that took minutes to measure.
		return errors.Join(err, b.report.write(out))
	})
}
