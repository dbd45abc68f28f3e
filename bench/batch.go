package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/bench/internal/workload"
)

// batchRow is one load of the batch command, which compares the working tree with a release.
type batchRow struct {
	name, title string
	call        workload.Call
	inFlight    int
	backlog     int           // Kafka's records for each second of the duration
	roundTrip   time.Duration // added between the client and the leader
}

var batchRows = []batchRow{
	{"batch256", "Batches, 256 in flight", workload.Batch, 256, 0, 0},
	{"batch1000", "Batches, 1,000 in flight", workload.Batch, 1000, 0, 0},
	{"kafka", "`Run` from Kafka, concurrency 256", workload.Run, 256, 10_000, 0},
	{"kafka64", "`Run` from Kafka, default concurrency", workload.Run, 64, 10_000, 0},
	{"kafka1", "`Run` from Kafka, one message at a time", workload.Run, 1, 400, 0},
	{"distant", "`Run` from Kafka, 20 ms round trip", workload.Run, 64, 2000, 20 * time.Millisecond},
	{"single1", "`Handle`, one message at a time", workload.Handle, 1, 0, 0},
	{"single32", "`Handle`, 32 in flight", workload.Handle, 32, 0, 0},
	{"single256", "`Handle`, 256 in flight", workload.Handle, 256, 0, 0},
	{"single-distant", "`Handle`, 64 in flight, 20 ms round trip", workload.Handle, 64, 0, 20 * time.Millisecond},
	{"leased1", "`Handle` with a lease, one message at a time", workload.HandleLeased, 1, 0, 0},
	{"leased256", "`Handle` with a lease, 256 in flight", workload.HandleLeased, 256, 0, 0},
	{"put1", "One plain write at a time", workload.Put, 1, 0, 0},
	{"put256", "Plain writes, 256 in flight", workload.Put, 256, 0, 0},
	{"failover", "Failover", workload.Failover, 1, 0, 0},
}

// killsPerRound is the number of failovers whose median is a cluster's write gap.
const killsPerRound = 3

// batchOptions holds the flags of the batch command.
type batchOptions struct {
	rows             []batchRow
	rounds, requests int
	duration         time.Duration
	profiles         string
	dirFlag
	variant string
}

func parseBatch(args []string) (o batchOptions, err error) {
	fs := flag.NewFlagSet("bench batch", flag.ExitOnError)
	names := fs.String("rows", "single256,single32,single1,single-distant,put1,put256,batch1000,failover",
		"the loads; also batch256, leased1, leased256, and from Kafka: kafka, kafka64, kafka1 and distant")
	fs.StringVar(&o.variant, "variant", "", "also measure the working tree with these space-separated kvnode flags")
	fs.IntVar(&o.rounds, "rounds", 10, "number of rounds")
	fs.DurationVar(&o.duration, "duration", 1500*time.Millisecond, "duration of each load, which also scales Kafka's backlog")
	fs.IntVar(&o.requests, "requests", 2, "number of concurrent batches that share the messages in flight")
	fs.StringVar(&o.profiles, "profiles", "", "save CPU profiles of the leader and the client in this directory")
	o.defineDir(fs)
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
	trees     []tree // the working tree, the release, the control, and any variant
}

func (o batchOptions) run(ctx context.Context, dir string, port int) (err error) {
	if o.profiles != "" {
		if err := os.MkdirAll(o.profiles, 0o750); err != nil {
			return err
		}
	}
	built, err := buildTrees(ctx, dir)
	if err != nil {
		return err
	}
	b := &batchRun{batchOptions: o, workspace: dir, port: port, trees: append(built[:], built[0].with("control", ""))}
	fmt.Println("Ratios are medians of the rounds' ratios, with their range. The control is identical to current.")
	if o.variant != "" {
		b.trees = append(b.trees, built[0].with("variant", o.variant))
		fmt.Printf("The variant is current with %s.\n", o.variant)
	}
	return measureEach(ctx, o.rows, func(r batchRow) error {
		f, err := b.rotate(ctx, r)
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
		fmt.Print(r.format(b.trees, f))
		return nil
	})
}

// rotate measures every tree in every round, and returns their figures in the order of the trees.
// Each load has a new cluster, so that no cluster's luck affects two rounds. That cluster runs
// alone, because even an idle one uses a tenth of a CPU.
func (b *batchRun) rotate(ctx context.Context, r batchRow) (f []figures, err error) {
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
	f = make([]figures, len(b.trees))
	for round := range b.rounds {
		for _, i := range turns(round, len(b.trees)) {
			t.tree = b.trees[i]
			logf("%s, round %d of %d: %s", r.name, round+1, b.rounds, t.name)
			if b.profiles != "" && r.call != workload.Failover {
				prefix := filepath.Join(b.profiles, fmt.Sprintf("%s-%s-%d", r.name, t.name, round+1))
				t.Profile, t.leaderProfile = prefix+"-client.pprof", prefix+"-leader.pprof"
			}
			if err := t.measure(ctx, filepath.Join(b.workspace, "data"), b.port+1, &f[i]); err != nil {
				return nil, fmt.Errorf("%s: %w", t.name, err)
			}
		}
	}
	return f, nil
}

// turns returns the order of n trees in a round. Every other round reverses the previous one, so
// that a drift in the machine's speed favors no tree. Each pair of rounds starts with another tree.
func turns(round, n int) (order []int) {
	for turn := range n {
		order = append(order, (round/2+turn)%n)
	}
	if round%2 == 1 {
		slices.Reverse(order)
	}
	return order
}
