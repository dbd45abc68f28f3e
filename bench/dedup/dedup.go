// Package dedup is the command that compares kvonce with other systems that can deduplicate messages
// on three replicas: etcd, PostgreSQL and Valkey. It also compares plain writes, failover and memory
// with etcd.
package dedup

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/command"
)

// Run runs the command with the given arguments.
func Run(ctx context.Context, args []string) error {
	b, err := parse(args)
	if err != nil {
		return err
	}
	return b.Use(ctx, b.run)
}

// row is a measurement that prints its own table.
type row struct {
	measure func(*benchmark, context.Context) error
	// storesOnly says that the row compares only kvonce and etcd.
	storesOnly bool
}

var allRows = map[string]row{
	"messages":  {measure: (*benchmark).compareMessages},
	"delayed":   {measure: (*benchmark).compareDelayed},
	"sustained": {measure: (*benchmark).compareSustained},
	"writes":    {measure: (*benchmark).compareWrites, storesOnly: true},
	"failover":  {measure: (*benchmark).compareFailover, storesOnly: true},
	"memory":    {measure: (*benchmark).compareMemory, storesOnly: true},
	"large":     {measure: (*benchmark).compareLargeData, storesOnly: true},
}

// benchmark is one run of the command.
type benchmark struct {
	command.Workspace
	rows              []string
	systems           []deduplicator
	rounds, kills     int
	duration, batches time.Duration
	sustained         time.Duration
	roundTrip         time.Duration
	stored, largeKeys int64
}

func parse(args []string) (b *benchmark, err error) {
	b = &benchmark{}
	flags := b.NewFlags("dedup")
	rows := flags.String("rows", "writes,messages,delayed,sustained", "the measurements; also failover, memory and large")
	peers := flags.String("peers", "kvonce-leased,etcd,postgres,valkey,valkey-pipelined",
		"the systems to compare kvonce's WithoutLease with; kvonce-leased has the default handler")
	flags.IntVar(&b.rounds, "rounds", 3, "number of rounds")
	flags.DurationVar(&b.duration, "duration", time.Minute, "duration with 256 messages in flight; with one, at most 10s")
	flags.DurationVar(&b.batches, "batches", 20*time.Second, "duration of each load with batches; 0 skips them")
	flags.Int64Var(&b.stored, "stored", 10_000_000, "records that kvonce stores before its last measurement; 0 skips it")
	flags.DurationVar(&b.roundTrip, "round-trip", time.Millisecond,
		"delay of a round trip between replicas in the row delayed")
	flags.DurationVar(&b.sustained, "sustained", 2*time.Minute,
		"duration of the row sustained; up to twice that until each replica has sealed, checkpointed or rewritten its log")
	flags.IntVar(&b.kills, "kills", 45, "leader kills for each writer in the row failover, which has one round")
	flags.Int64Var(&b.largeKeys, "keys", 1_000_000, "keys in the row large")
	_ = flags.Parse(args) // exits on an error
	b.rows = strings.Split(*rows, ",")
	if b.systems, err = selectSystems(*peers); err != nil {
		return nil, err
	}
	return b, b.validate(flags.Args())
}

func (b *benchmark) validate(args []string) error {
	for _, name := range b.rows {
		if _, known := allRows[name]; !known {
			return fmt.Errorf("-rows: unknown row %q; see -help", name)
		}
	}
	switch {
	case b.batches < 0:
		return fmt.Errorf("-batches is %v, but must be at least 0", b.batches)
	case b.stored < 0:
		return fmt.Errorf("-stored is %d, but must be at least 0", b.stored)
	case b.roundTrip < 0:
		return fmt.Errorf("-round-trip is %v, but must be at least 0", b.roundTrip)
	case b.sustained <= 0:
		return fmt.Errorf("-sustained is %v, but must be positive", b.sustained)
	case b.kills < 1:
		return fmt.Errorf("-kills is %d, but must be at least 1", b.kills)
	case b.largeKeys < 1:
		return fmt.Errorf("-keys is %d, but must be at least 1", b.largeKeys)
	}
	return command.Validate(args, b.rounds, b.duration)
}

func (b *benchmark) run(ctx context.Context) error {
	if err := b.findServers(); err != nil { // reports a missing one before a long build
		return err
	}
	for _, store := range b.stores() {
		if err := b.Build(ctx, store.Server); err != nil {
			return err
		}
	}
	return command.MeasureEach(ctx, b.rows, func(name string) error {
		if err := allRows[name].measure(b, ctx); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		return nil
	})
}

// findServers checks that the user has installed the servers that the selected rows need.
func (b *benchmark) findServers() error {
	needsAllPeers := func(name string) bool { return !allRows[name].storesOnly }
	if !slices.ContainsFunc(b.rows, needsAllPeers) {
		return nil
	}
	for _, system := range b.systems {
		if system.find == nil {
			continue
		}
		if err := system.find(); err != nil {
			return fmt.Errorf("%w; to skip %s, list the other systems in -peers", err, system.name)
		}
	}
	return nil
}

// stores returns kvonce, and etcd if it is selected.
func (b *benchmark) stores() (stores []cluster.System) {
	for _, system := range b.systems {
		if system.store != nil {
			stores = append(stores, *system.store)
		}
	}
	return stores
}
