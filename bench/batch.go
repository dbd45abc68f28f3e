package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/workload"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// batchRow is one load of the batch command, which compares the working tree with a release.
type batchRow struct {
	name, title string
	call        workload.Call
	inFlight    int
	target      float64
	backlog     int           // Kafka's records for each second of the duration
	roundTrip   time.Duration // added between the client and the leader
}

var batchRows = []batchRow{
	{"batch256", "Batches, 256 in flight", workload.Batch, 256, 1, 0, 0},
	{"batch1000", "Batches, 1,000 in flight", workload.Batch, 1000, 1, 0, 0},
	{"kafka", "`Run` from Kafka, concurrency 256", workload.Run, 256, 1, 10_000, 0},
	{"kafka64", "`Run` from Kafka, default concurrency", workload.Run, 64, 1.15, 10_000, 0},
	{"kafka1", "`Run` from Kafka, one message at a time", workload.Run, 1, 1, 400, 0},
	{"distant", "`Run` from Kafka, 20 ms round trip", workload.Run, 64, 1, 2000, 20 * time.Millisecond},
	{"single1", "One message at a time", workload.Handle, 1, 1, 0, 0},
	{"single256", "Single messages, 256 in flight", workload.Handle, 256, 1, 0, 0},
	{"put1", "One plain write at a time", workload.Put, 1, 1, 0, 0},
	{"put256", "Plain writes, 256 in flight", workload.Put, 256, 1, 0, 0},
}

// batchOptions holds the flags of the batch command.
type batchOptions struct {
	rows             []batchRow
	rounds, requests int
	duration         time.Duration
	profiles, dir    string
}

func parseBatch(args []string) (o batchOptions, err error) {
	fs := flag.NewFlagSet("bench batch", flag.ExitOnError)
	names := fs.String("rows", "batch1000,kafka,kafka64,kafka1,distant",
		"the loads; also batch256, single1, single256, put1 and put256")
	fs.IntVar(&o.rounds, "rounds", 4, "number of rounds")
	fs.DurationVar(&o.duration, "duration", 5*time.Second, "duration of each load, which also scales Kafka's backlog")
	fs.IntVar(&o.requests, "requests", 2, "number of concurrent batches that share the messages in flight")
	fs.StringVar(&o.profiles, "profiles", "", "save CPU profiles of the leader and the client in this directory")
	fs.StringVar(&o.dir, "dir", "/var/tmp", harness.DirUsage)
	_ = fs.Parse(args) // exits on an error
	if !slices.Contains(concurrentBatches, o.requests) {
		return o, fmt.Errorf("-requests is %d, but must be one of %v", o.requests, concurrentBatches)
	}
	if err := validateCommon(fs.Args(), o.rounds, o.duration); err != nil {
		return o, err
	}
	for name := range strings.SplitSeq(*names, ",") {
		i := slices.IndexFunc(batchRows, func(r batchRow) bool { return r.name == name })
		if i < 0 {
			return o, fmt.Errorf("-rows: unknown row %q; see -help", name)
		}
		if o.rows = append(o.rows, batchRows[i]); batchRows[i].call == workload.Run {
			_, _, err = findKafka() // fails before any build
		}
	}
	return o, err
}

// batchRun is one run of the batch command.
type batchRun struct {
	batchOptions
	workspace string
	port      int
	trees     [2]tree // the working tree, then the release
}

// figures holds one tree's values for a row, by round. CPU times are in µs per message.
type figures struct{ rate, nodeCPU, clientCPU, nodeBytes, perRequest []float64 }

func runBatch(ctx context.Context, o batchOptions, dir string, port int) (err error) {
	if o.profiles != "" {
		if err := os.MkdirAll(o.profiles, 0o750); err != nil {
			return err
		}
	}
	b := &batchRun{batchOptions: o, workspace: dir, port: port}
	if b.trees, err = buildTrees(ctx, dir, released.V050); err != nil {
		return err
	}
	table := fmt.Sprintf("| Load | Messages/s | %[1]s | Ratio | Target | Nodes' CPU (µs/message) | %[1]s | Ratio "+
		"| Client's CPU (µs/message) | %[1]s | Ratio | Nodes' allocations (bytes/message) | %[1]s | Ratio "+
		"| Messages per request |\n%s|\n", b.trees[1].name, strings.Repeat("|---", 15))
	for _, r := range o.rows {
		f, err := b.alternate(ctx, r)
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
		table += r.format(f[0], f[1])
	}
	_, err = io.WriteString(os.Stdout, table)
	return err
}

// alternate measures both trees in each round. Every other round reverses the order.
func (b *batchRun) alternate(ctx context.Context, r batchRow) (f [2]figures, err error) {
	t := trial{Job: workload.Job{Call: r.call, InFlight: r.inFlight, Requests: b.requests, Duration: b.duration},
		roundTrip: r.roundTrip}
	if r.call == workload.Run {
		s := &servers{dir: filepath.Join(b.workspace, r.name)}
		defer func() { err = errors.Join(err, s.stop()) }()
		if t.Broker, err = startKafka(ctx, s, b.port+kafkaPortOffset); err != nil {
			return f, err
		}
		if t.Backlog, t.distinct, err = produceBacklog(ctx, t.Broker, b.duration, r.backlog); err != nil {
			return f, err
		}
	}
	for round := range b.rounds {
		for _, i := range []int{round % 2, 1 - round%2} {
			t.tree = b.trees[i]
			logf("%s, round %d of %d: %s", r.name, round+1, b.rounds, t.name)
			if b.profiles != "" {
				prefix := filepath.Join(b.profiles, fmt.Sprintf("%s-%s-%d", r.name, t.name, round+1))
				t.Profile, t.leaderProfile = prefix+"-client.pprof", prefix+"-leader.pprof"
			}
			if err := t.measure(ctx, filepath.Join(b.workspace, "data"), b.port+1, &f[i]); err != nil {
				return f, fmt.Errorf("%s: %w", t.name, err)
			}
		}
	}
	return f, nil
}

func (r batchRow) format(ours, theirs figures) string {
	median := func(values []float64) string { return formatNumber(harness.Median(values)) }
	return fmt.Sprintf("| %s | %s | %s | %s | %g | %s | %s | %s | %s | %s | %s | %s |\n", r.title,
		spreadOf(ours.rate), spreadOf(theirs.rate), ratioOf(ours.rate, theirs.rate), r.target,
		median(ours.nodeCPU), compare(ours.nodeCPU, theirs.nodeCPU),
		median(ours.clientCPU), compare(ours.clientCPU, theirs.clientCPU),
		median(ours.nodeBytes), compare(ours.nodeBytes, theirs.nodeBytes), median(ours.perRequest))
}
