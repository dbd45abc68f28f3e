// Package regression is the command that compares the working tree with the last release. Each
// version runs its own nodes and its own client library.
package regression

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/command"
	"github.com/kvonce/kvonce/bench/internal/workload"
)

// Run runs the command with the given arguments.
func Run(ctx context.Context, args []string) error {
	b, err := parse(args)
	if err != nil {
		return err
	}
	return b.Use(ctx, b.run)
}

// requestCounts lists the values of -requests that divide the messages of every row evenly.
var requestCounts = []int{1, 2, 4, 8}

// benchmark is one run of the command.
type benchmark struct {
	command.Workspace
	rows             []row
	rounds, requests int
	duration         time.Duration
	profiles         string
	variant          string

	trees []tree // the working tree, the release, the control, and any variant
}

func parse(args []string) (b *benchmark, err error) {
	b = &benchmark{}
	flags := b.NewFlags("regression")
	names := flags.String("rows", "single256,single32,single1,single-distant,put1,put256,batch1000,failover",
		"the loads; also batch256, leased1, leased256, and from Kafka: kafka, kafka64, kafka1 and distant")
	flags.StringVar(&b.variant, "variant", "", "also measure the working tree with these space-separated kvnode flags")
	flags.IntVar(&b.rounds, "rounds", 10, "number of rounds")
	flags.DurationVar(&b.duration, "duration", 1500*time.Millisecond,
		"duration of each load, which also scales Kafka's backlog")
	flags.IntVar(&b.requests, "requests", 2, "number of concurrent batches that share the messages in flight")
	flags.StringVar(&b.profiles, "profiles", "", "save CPU profiles of the leader and the client in this directory")
	_ = flags.Parse(args) // exits on an error
	if !slices.Contains(requestCounts, b.requests) {
		return nil, fmt.Errorf("-requests is %d, but must be one of %v", b.requests, requestCounts)
	}
	if b.rows, err = selectRows(*names); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(b.rows, row.needsKafka) {
		if _, _, err := findKafka(); err != nil { // fails before any build
			return nil, err
		}
	}
	return b, command.Validate(flags.Args(), b.rounds, b.duration)
}

func (b *benchmark) run(ctx context.Context) error {
	if b.profiles != "" {
		if err := os.MkdirAll(b.profiles, 0o750); err != nil {
			return err
		}
	}
	current, release, err := buildTrees(ctx, &b.Workspace)
	if err != nil {
		return err
	}
	b.trees = []tree{current, release, current.with("control", "")}
	fmt.Println("Ratios are medians of the rounds' ratios, with their range. The control is identical to current.")
	if b.variant != "" {
		b.trees = append(b.trees, current.with("variant", b.variant))
		fmt.Printf("The variant is current with %s.\n", b.variant)
	}
	return command.MeasureEach(ctx, b.rows, func(r row) error {
		measured, err := b.measureRow(ctx, r)
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
		tabulate(b.trees, measured).Print(r.title + ":")
		return nil
	})
}

// measureRow returns the figures of the trees, in their order.
func (b *benchmark) measureRow(ctx context.Context, r row) (measured []figures, err error) {
	job := workload.Job{Call: r.call, InFlight: r.inFlight, Requests: b.requests, Duration: b.duration}
	t := trial{Job: job, roundTrip: r.roundTrip}
	if !r.needsKafka() {
		return b.rotate(ctx, r, t)
	}
	broker, err := startKafka(ctx, filepath.Join(b.Dir, r.name), b.FirstPort+int(cluster.SpareService))
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, broker.close()) }()
	t.Broker = broker.address
	if t.Backlog, t.distinct, err = produceBacklog(ctx, t.Broker, b.duration, r.backlog); err != nil {
		return nil, err
	}
	return b.rotate(ctx, r, t)
}

// rotate runs the trial on every tree in every round. Each load has a new cluster, so that no
// cluster's luck affects two rounds. That cluster runs alone, because even an idle one uses a tenth
// of a CPU.
func (b *benchmark) rotate(ctx context.Context, r row, t trial) ([]figures, error) {
	measured := make([]figures, len(b.trees))
	for round := range b.rounds {
		for _, i := range command.Turns(round, len(b.trees)) {
			t.tree = b.trees[i]
			log.Printf("%s, round %d of %d: %s", r.name, round+1, b.rounds, t.name)
			if b.profiles != "" && r.call != workload.Failover {
				prefix := filepath.Join(b.profiles, fmt.Sprintf("%s-%s-%d", r.name, t.name, round+1))
				t.Profile, t.leaderProfile = prefix+"-client.pprof", prefix+"-leader.pprof"
			}
			if err := t.measure(ctx, &measured[i]); err != nil {
				return nil, fmt.Errorf("%s: %w", t.name, err)
			}
		}
	}
	return measured, nil
}
