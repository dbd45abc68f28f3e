package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/workload"
	"github.com/kvonce/kvonce/fsm"
)

// importOptions holds the flags of the import command.
type importOptions struct {
	keys     int64
	duration time.Duration
	dirFlag
}

func parseImport(args []string) (o importOptions, err error) {
	fs := flag.NewFlagSet("bench import", flag.ExitOnError)
	fs.Int64Var(&o.keys, "keys", 10_000_000, "number of keys")
	fs.DurationVar(&o.duration, "duration", 10*time.Second, "duration of the load with batches")
	o.defineDir(fs)
	_ = fs.Parse(args) // exits on an error
	return o, validateCommon(fs.Args(), 1, o.duration)
}

// run compares kvclient's import and export with batches on the empty cluster.
func (o importOptions) run(ctx context.Context, dir string, port int) error {
	if _, err := harness.GoBuild(ctx, "..", nil, "-o", dir, "./cmd/kvnode", "./cmd/kvclient"); err != nil {
		return err
	}
	if err := writeKeyFile(filepath.Join(dir, "keys"), o.keys); err != nil {
		return err
	}
	return withCluster(systems[0], filepath.Join(dir, "kvnode"), filepath.Join(dir, "data"), port+1,
		func(c *cluster) error { return o.measure(ctx, c, dir) })
}

func (o importOptions) measure(ctx context.Context, c *cluster, dir string) error {
	batchRate, err := c.batchRate(ctx, o.duration)
	if err != nil {
		return err
	}
	fmt.Printf("| Step | Keys/s | Ratio to batches | Peak memory of `kvclient` | Slowest other write |\n|---|---|---|---|---|\n"+
		"| Batches | %.0f | | | |\n", batchRate)
	for _, step := range []struct{ title, command string }{
		{"Import a list", "import old keys"},
		{"Export", "export old --file export"},
		{"Dry run of the export", "import new export --dry-run"},
	} {
		var out strings.Builder
		args := strings.Fields("inbox " + step.command + " --endpoints " + strings.Join(c.endpoints, ","))
		cmd := exec.CommandContext(ctx, filepath.Join(dir, "kvclient"), args...)
		cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = dir, []string{}, &out, os.Stderr
		begin := time.Now()
		slowest, err := c.besideLockHolder(ctx, cmd.Run)
		if err != nil || (strings.HasPrefix(step.command, "import") && !coversAll(out.String(), o.keys)) {
			return errors.Join(fmt.Errorf("%s printed %q", step.command, &out), err)
		}
		rate := float64(o.keys) / time.Since(begin).Seconds()
		fmt.Printf("| %s | %.0f | %.1f | %d MiB | %.0f ms |\n", step.title, rate, rate/batchRate,
			cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss>>10, milliseconds(slowest))
	}
	return nil
}

// coversAll checks an import's summary. Keys count as found if their request was repeated.
func coversAll(summary string, keys int64) bool {
	var added, found int64
	_, err := fmt.Sscanf(strings.Replace(summary, "to import", "imported", 1), "%d imported, %d found, 0 rejected\n", &added, &found)
	logf("  %s", strings.TrimSpace(summary))
	return err == nil && added+found == keys
}

func writeKeyFile(path string, count int64) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	w := bufio.NewWriter(f)
	for n := range count {
		_, _ = w.WriteString(workload.Delivery{N: n}.Key() + "\n") // Flush reports the error
	}
	return errors.Join(w.Flush(), f.Close())
}

// batchRate returns the messages per second with as many in flight as an import has.
func (c *cluster) batchRate(ctx context.Context, d time.Duration) (float64, error) {
	const size, requests = 1000, 4
	if err := c.awaitLevel(ctx, fsm.FeatureLevel); err != nil {
		return 0, err
	}
	var distinct atomic.Int64
	send := workload.Sender(workload.NewInbox(c.clients[0].(kvonce).Client).ProcessBatch)
	outcome, err := harness.Load{InFlight: requests, Duration: d}.Run(ctx, stallTimeout, func(int) harness.Request {
		stream := workload.Stream{Distinct: &distinct}
		return func(ctx context.Context, _ int64) error { return send.Deliver(ctx, stream.Next(size)...) }
	})
	return outcome.Rate() * size, err
}

// besideLockHolder runs f while another client holds a lock and writes. It returns the latency of the
// slowest write, and fails if the lock is lost.
func (c *cluster) besideLockHolder(ctx context.Context, f func() error) (slowest time.Duration, _ error) {
	holder := c.clients[0].(kvonce).Client
	lock, err := holder.Lock(ctx, "held")
	if err != nil {
		return 0, err
	}
	done := make(chan error, 1)
	go func() { done <- f() }()
	for {
		select {
		case err := <-done:
			return slowest, errors.Join(err, context.Cause(lock.Context()), lock.Unlock(ctx))
		case <-time.After(100 * time.Millisecond):
		}
		begin := time.Now()
		if _, err := holder.Put(lock.Context(), "probe", nil); err != nil {
			return 0, errors.Join(err, <-done)
		}
		slowest = max(slowest, time.Since(begin))
	}
}
