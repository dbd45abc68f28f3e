package main

import (
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

const (
	minRecords = 10_000
	// maxRecords is below the dataset's inbox_records quota, to leave capacity for new messages.
	maxRecords = 900_000_000
)

type options struct {
	backup        bool // measure the continuous backup
	versus        bool // compare with a release
	measure       []string
	records       int64
	logRecords    int64
	nodes, rounds int
	duration      time.Duration
	outage        time.Duration
	rate          int
	postgres      bool
	release, base string
	dir           string
	timeout       time.Duration
}

func parseOptions(args []string) (o options, err error) {
	fs := flag.NewFlagSet("inbox", flag.ContinueOnError)
	if o.backup = len(args) > 0 && args[0] == "backup"; o.backup {
		args = args[1:]
		o.addBackupFlags(fs)
	} else if o.versus = len(args) > 0 && args[0] == "release"; o.versus {
		args = args[1:]
		o.addReleaseFlags(fs)
	} else {
		o.addInboxFlags(fs)
	}
	measure := fs.String("measure", strings.Join(o.measurements(), ","), "comma-separated `list` of measurements")
	fs.Int64Var(&o.records, "records", 10_000_000, "finished messages to load")
	fs.IntVar(&o.nodes, "nodes", 3, "cluster size: 1 or 3")
	fs.StringVar(&o.dir, "dir", "/var/tmp", harness.DirUsage)
	fs.DurationVar(&o.timeout, "timeout", 2*time.Hour, "time limit for the whole run")
	if err := fs.Parse(args); err != nil {
		return o, err
	}
	if fs.NArg() > 0 {
		return o, fmt.Errorf("unexpected argument %q", fs.Arg(0))
	}
	o.measure = strings.Split(*measure, ",")
	if o.dir, err = filepath.Abs(o.dir); err != nil {
		return o, err
	}
	return o, o.validate()
}

func (o *options) addInboxFlags(fs *flag.FlagSet) {
	fs.IntVar(&o.rounds, "rounds", 3, "repetitions of throughput, restart, catchup and writes")
	fs.DurationVar(&o.duration, "duration", 20*time.Second, "duration of the load on each system in each round")
	fs.DurationVar(&o.outage, "outage", 30*time.Second, "how long catchup stops a follower")
	fs.IntVar(&o.rate, "rate", 2000, "messages/s during catchup")
	fs.BoolVar(&o.postgres, "postgres", true, "compare throughput with PostgreSQL; --postgres=false skips it")
	fs.StringVar(&o.release, "release", released.Latest[:8], "`commit` whose empty cluster throughput is compared with")
	fs.StringVar(&o.base, "base", released.Latest[:8], "`commit` that writes and build are compared with")
}

func (o *options) addBackupFlags(fs *flag.FlagSet) {
	fs.IntVar(&o.rounds, "rounds", 5, "repetitions of loss and shipping")
	fs.DurationVar(&o.duration, "duration", 8*time.Second, "duration of volume, and of each load in a round of shipping")
	fs.IntVar(&o.rate, "rate", 100, "messages/s during volume")
	fs.Int64Var(&o.logRecords, "log-records", 1_000_000, "messages that replay writes at full load and then restores")
}

func (o *options) addReleaseFlags(fs *flag.FlagSet) {
	fs.IntVar(&o.rounds, "rounds", 3, "repetitions of each measurement")
	fs.DurationVar(&o.duration, "duration", 10*time.Second, "duration of the load on each version in each round")
	fs.StringVar(&o.release, "release", released.Latest[:8], "`commit` of the release")
}

// releaseLevel returns the feature level of --release, or 0 if that commit is not a release.
func (o options) releaseLevel() uint64 {
	for commit, level := range released.Levels {
		if o.release != "" && strings.HasPrefix(commit, o.release) {
			return uint64(level)
		}
	}
	return 0
}

func (o options) measurements() []string {
	if o.versus {
		return []string{"empty", "loaded", "redelivery"}
	}
	if o.backup {
		return []string{"volume", "replay", "loss", "shipping"}
	}
	return []string{"throughput", "footprint", "restart", "catchup", "writes", "build"}
}

func (o options) validate() error {
	for _, name := range o.measure {
		if !slices.Contains(o.measurements(), name) {
			return fmt.Errorf("unknown measurement %q; choose from %s", name, strings.Join(o.measurements(), ", "))
		}
	}
	switch {
	case o.records < minRecords || o.records > maxRecords:
		return fmt.Errorf("--records is %d, must be %d to %d", o.records, minRecords, maxRecords)
	case o.nodes != 1 && o.nodes != 3:
		return fmt.Errorf("--nodes is %d, must be 1 or 3", o.nodes)
	case o.nodes == 1 && o.selected("catchup", "loss"):
		return errors.New("catchup and loss need a follower; use --nodes 3 or omit them from --measure")
	case o.rounds < 1 || (o.rate < 1 && !o.versus) || o.duration <= 0 || o.timeout <= 0:
		return errors.New("--rounds, --rate, --duration and --timeout must be positive")
	case o.selected("catchup") && o.outage <= 0:
		return errors.New("--outage must be positive")
	case o.selected("loaded", "redelivery") && o.releaseLevel() < fsm.MinServingLevel:
		return fmt.Errorf("--release is %q, must be the commit of a release with feature level %d or higher",
			o.release, fsm.MinServingLevel)
	case o.selected("replay") && o.logRecords < 1:
		return errors.New("--log-records must be positive")
	}
	return nil
}

// selected reports whether any of the named measurements was requested.
func (o options) selected(names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return slices.Contains(o.measure, name) })
}

func (o options) needsRecords() bool {
	return o.selected("throughput", "footprint", "restart", "catchup", "volume", "replay")
}

func (o options) needsPostgres() bool { return o.postgres && o.selected("throughput") }

// diskEstimate returns a generous estimate of the run's peak disk use, in bytes.
func (o options) diskEstimate() int64 {
	const (
		logsAndBuilds  = 4 << 30
		kvonceRecord   = 125
		postgresRecord = 400
	)
	total := int64(logsAndBuilds)
	if o.needsRecords() {
		total += int64(o.nodes) * o.records * kvonceRecord
	}
	if o.selected("volume", "replay") { // a base and a restored node
		total += 2 * (o.records + o.logRecords) * kvonceRecord
	}
	if o.selected("loaded", "redelivery") { // a cluster of each version
		total += 2 * int64(o.nodes) * o.records * kvonceRecord
	}
	if o.needsPostgres() {
		total += o.records*postgresRecord + postgresMaxWAL
	}
	return total
}
