// Package inbox is the command that measures kvonce with many finished messages stored: throughput,
// memory, disk, restart and the continuous backup. It needs Linux.
//
// Processing that many messages would take hours, so the command generates a backup of them, and
// restores the nodes from it.
package inbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/command"
	"github.com/kvonce/kvonce/bench/internal/program"
	"github.com/kvonce/kvonce/bench/internal/table"
)

// Run runs the command with the given arguments.
func Run(ctx context.Context, args []string) error {
	b, err := parse(args)
	if err != nil {
		return err
	}
	return b.Use(ctx, b.run)
}

const (
	minRecords = 10_000
	// maxRecords is below the dataset's inbox_records quota, to leave capacity for new messages.
	maxRecords = 900_000_000
)

var (
	inboxRows  = []string{"throughput", "footprint", "restart"}
	backupRows = []string{"replay", "loss", "shipping"}
)

// benchmark is one run of the command.
type benchmark struct {
	command.Workspace
	rows                []string
	records, logRecords int64
	nodes, rounds       int
	duration, timeout   time.Duration

	report report
}

func parse(args []string) (*benchmark, error) {
	b := &benchmark{report: newReport()}
	flags := b.NewFlags("inbox")
	rows := flags.String("rows", strings.Join(inboxRows, ","),
		"the measurements; also, for the continuous backup: "+strings.Join(backupRows, ", "))
	flags.Int64Var(&b.records, "records", 10_000_000, "finished messages to load")
	flags.IntVar(&b.nodes, "nodes", cluster.Replicas, "cluster size: 1 or 3")
	flags.IntVar(&b.rounds, "rounds", 3, "number of rounds of throughput, restart, loss and shipping")
	flags.DurationVar(&b.duration, "duration", 20*time.Second, "duration of each load")
	flags.Int64Var(&b.logRecords, "log-records", 1_000_000, "messages that the row replay writes and then restores")
	flags.DurationVar(&b.timeout, "timeout", 2*time.Hour, "time limit for the whole run")
	_ = flags.Parse(args) // exits on an error
	b.rows = strings.Split(*rows, ",")
	return b, b.validate(flags.Args())
}

func (b *benchmark) validate(args []string) error {
	for _, name := range b.rows {
		if !slices.Contains(inboxRows, name) && !slices.Contains(backupRows, name) {
			return fmt.Errorf("-rows: unknown row %q; see -help", name)
		}
	}
	switch {
	case b.records < minRecords || b.records > maxRecords:
		return fmt.Errorf("-records is %d, but must be %d to %d", b.records, minRecords, maxRecords)
	case b.nodes != 1 && b.nodes != cluster.Replicas:
		return fmt.Errorf("-nodes is %d, but must be 1 or 3", b.nodes)
	case b.nodes == 1 && b.selected("loss"):
		return errors.New("the row loss needs a follower; use -nodes 3, or omit it from -rows")
	case b.logRecords < 1 || b.timeout <= 0:
		return errors.New("-log-records and -timeout must be positive")
	}
	return command.Validate(args, b.rounds, b.duration)
}

// selected reports whether any of the named rows was requested.
func (b *benchmark) selected(names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return slices.Contains(b.rows, name) })
}

// diskEstimate returns a generous estimate of the run's peak disk use, in bytes.
func (b *benchmark) diskEstimate() int64 {
	const (
		logsAndBuilds = 4 << 30
		recordBytes   = 125
	)
	total := int64(logsAndBuilds)
	if b.selected(inboxRows...) || b.selected("replay") {
		total += int64(b.nodes) * b.records * recordBytes
	}
	if b.selected("replay") { // a base and a restored node
		total += 2 * (b.records + b.logRecords) * recordBytes
	}
	return total
}

func (b *benchmark) run(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, b.timeout)
	defer cancel()
	if err := requireFreeSpace(b.Parent, b.diskEstimate()); err != nil {
		return err
	}
	if err := b.Build(ctx, program.Kvnode); err != nil {
		return err
	}
	defer b.report.print() // A late failure must not discard the results that took minutes to measure.
	if b.selected(inboxRows...) {
		if err := b.withLoadedCluster(ctx, b.measureInbox); err != nil {
			return err
		}
	}
	return b.measureBackup(ctx)
}

// measureInbox uses one loaded cluster for all of the inbox's rows.
func (b *benchmark) measureInbox(ctx context.Context, c *loadedCluster) error {
	b.reportRestore(c.restoreCost)
	for _, row := range []struct {
		name    string
		measure func(context.Context, *loadedCluster) error
	}{
		{"throughput", b.measureThroughput},
		{"footprint", b.measureFootprint},
		{"restart", b.measureRestart},
	} {
		if !b.selected(row.name) {
			continue
		}
		if err := row.measure(ctx, c); err != nil {
			return fmt.Errorf("%s: %w", row.name, err)
		}
	}
	b.report.add("Sampled old keys verified as duplicates", table.Series{float64(c.verified)})
	return nil
}
