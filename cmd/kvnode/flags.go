package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

// envPrefix is the prefix of the environment variables that set flags.
const envPrefix = "KVNODE_"

// maxTimerSlack is a quarter of the shortest interval between Raft's heartbeats.
const maxTimerSlack = 5 * time.Millisecond

// nodeOptions holds the flags for running a node.
type nodeOptions struct {
	config     node.Config
	cluster    []string     // each is id=host:port
	settings   []string     // each is name=value
	changes    []fsm.Change // the parsed settings
	peerNames  []string
	logLevel   string
	logFormat  string
	otlp       string
	stopTraces func() // nil if tracing is disabled
	timerSlack time.Duration
	parentPipe bool
	file       string
}

// identityFlags are the flags that identify an individual node or found its cluster. kvnode local
// manages them itself.
var identityFlags = []string{
	"id", "data-dir", "listen-client", "listen-raft", "listen-http", "advertise-client", "advertise-raft", "advertise-http",
	"initial-cluster", initialAuthFlag, "join", "parent-pipe", "config",
}

func newFlagSet(name string) *pflag.FlagSet {
	fs := cli.NewFlagSet(name)
	fs.SortFlags = false
	return fs
}

// flags returns a flag set bound to o.
func (o *nodeOptions) flags() *pflag.FlagSet {
	fs := newFlagSet("kvnode")
	c := &o.config
	fs.StringVar(&o.file, "config", "", "YAML configuration `file`; see 'kvnode help config'")
	fs.StringVar(&c.ID, "id", "", "unique node `ID`, such as n1 (required); within a cluster, never reuse it with another data directory")
	fs.StringVar(&c.DataDir, "data-dir", "./kvonce-node", "`directory` for the node's identity, Raft log, snapshots and message archive")
	fs.StringVar(&c.ClusterName, "cluster-name", "kvonce", "cluster `name`; must be the same on all nodes")
	fs.BoolVar(&o.config.Join, "join", false, "on first start, wait to be added to a cluster with 'kvclient member add'")
	fs.StringSliceVar(&o.cluster, "initial-cluster", nil,
		"Raft addresses of all nodes of a new cluster, including this one, as a comma-separated `list` of id=host:port")
	fs.BoolVar(&c.InitialAuth, initialAuthFlag, false, "start a new cluster with authentication enabled; "+
		"'kvnode admin token' issues the first token; an existing cluster ignores this flag; set on all nodes")
	fs.BoolVar(&c.AllowNewCluster, "allow-new-cluster", false, "on first start, create an empty cluster even if --backup-to "+
		"holds a backup of one with the same name, whose messages can then run again; this flag is not saved for later starts")
	fs.StringSliceVar(&o.settings, "setting", nil, "cluster setting as `name=value`; repeatable; ignored once the cluster has that setting")
	fs.Uint64Var(&c.HoldLevel, holdFlag, 0, "keep the cluster's feature level from rising above this `level`, "+
		"so that a downgrade stays possible; 0 releases the hold")
	fs.StringVar(&c.LogStore, "log-store", "", "Raft log `store`: wal, or boltdb (usually slower); an existing log is migrated "+
		"at startup (default: the current store, or wal in a new data directory)")
	fs.StringVar(&c.ListenClient, "listen-client", "127.0.0.1:4101", "`host:port` to listen on for gRPC clients")
	fs.StringVar(&c.ListenRaft, "listen-raft", "127.0.0.1:4201", "`host:port` to listen on for other nodes")
	fs.StringVar(&c.ListenHTTP, "listen-http", "127.0.0.1:4301", "`host:port` for the HTTP API, console, health checks and metrics")
	fs.StringVar(&c.AdvertiseClient, "advertise-client", "", "`host:port` that gRPC clients dial (default: --listen-client)")
	fs.StringVar(&c.AdvertiseRaft, "advertise-raft", "", "`host:port` that other nodes dial (default: --listen-raft)")
	fs.StringVar(&c.AdvertiseHTTP, "advertise-http", "", "`host:port` that HTTP clients dial (default: --listen-http)")
	fs.StringVar(&o.logLevel, "log-level", "info", "log `level`: debug, info, warn or error")
	fs.StringVar(&o.logFormat, "log-format", "text", "log `format`: text or json")
	fs.StringVar(&c.TLS.Certificate, "tls-cert", "", "PEM `file` with this node's certificate; see 'kvnode help certs'")
	fs.StringVar(&c.TLS.Key, "tls-key", "", "PEM `file` with the private key for --tls-cert")
	fs.StringVar(&c.TLS.Authority, "tls-ca", "", "PEM `file` with the CAs trusted for node and client certificates")
	fs.StringVar(&c.TLS.PeerAuthority, "tls-peer-ca", "", "`file` with a CA that issues only node certificates; peers must chain to it as well as to --tls-ca")
	fs.StringSliceVar(&o.peerNames, "tls-peer-names", nil, "comma-separated `list`; a peer's certificate must have one of these as its common name or an alternative name")
	fs.BoolVar(&c.RequireTLS, "require-tls", false,
		"reject plaintext from startup and, while leader, keep the require_tls setting on; set on all nodes")
	fs.StringVar(&c.ContinuousBackup.Location, "backup-to", "",
		"`location` of the continuous backup: a directory or s3://bucket/prefix; set on all nodes")
	fs.StringSliceVar(&c.ContinuousBackup.Recipients, "backup-recipient", nil,
		"age public `key` to which the continuous backup is encrypted; repeatable")
	fs.DurationVar(&c.ContinuousBackup.Retention, "backup-retention", 7*24*time.Hour,
		"how long each point of the continuous backup stays restorable, at least 1s")
	fs.StringVar(&c.Backups.Dir, "backup-dir", "",
		"`directory` for scheduled backups, which the leader writes; set on all nodes, which may share it")
	fs.DurationVar(&c.Backups.Every, "backup-every", time.Hour, "interval between scheduled backups, at least 1s")
	fs.IntVar(&c.Backups.Keep, "backup-keep", 24, "`number` of scheduled backups to retain, at least 1")
	fs.StringVar(&c.Audit.File, "audit-log", "", "`file` to append audit events to as JSON lines, or - for standard output")
	fs.BoolVar(&c.Audit.Writes, "audit-writes", false, "also record every write in the audit log")
	fs.StringVar(&o.otlp, "otlp-endpoint", "",
		"`URL` of an OpenTelemetry gRPC collector, such as http://127.0.0.1:4317, for requests that clients trace")
	tuningFlags(fs, &c.Tuning)
	fs.DurationVar(&o.timerSlack, "timer-slack", time.Millisecond,
		"how long Linux may delay the node's timers to save CPU time, at most 5ms; 0 keeps the inherited setting")
	cli.Size(fs, "batch-bytes", "snapshot-bytes", "watch-history-bytes")
	cli.Enum(fs, "log-store", "wal", "boltdb")
	cli.Enum(fs, "log-level", "debug", "info", "warn", "error")
	cli.Enum(fs, "log-format", "text", "json")
	fs.BoolVar(&o.parentPipe, "parent-pipe", false, "shut down when standard input closes or receives the line \"stop\"")
	// MarkHidden fails only for an undefined flag.
	_ = fs.MarkHidden("parent-pipe")
	return fs
}

// tuningFlags defines the flags for t. The ranges in the flags' help text must match the ranges
// that are documented in replica.Tuning and enforced by its Validate method.
func tuningFlags(fs *pflag.FlagSet, t *replica.Tuning) {
	d := replica.DefaultTuning()
	fs.DurationVar(&t.HeartbeatTimeout, "heartbeat-timeout", d.HeartbeatTimeout, "how long a follower waits for the leader before starting an election, 200ms to 10s")
	fs.DurationVar(&t.ElectionTimeout, "election-timeout", d.ElectionTimeout, "how long a candidate waits for votes; at least --heartbeat-timeout, at most 10s")
	fs.DurationVar(&t.LeaderLeaseTimeout, "leader-lease-timeout", d.LeaderLeaseTimeout, "how long a leader waits for a quorum before stepping down, 100ms to --heartbeat-timeout")
	fs.IntVar(&t.BatchRequests, "batch-requests", d.BatchRequests, "maximum `number` of requests per log entry, 1 to 16384")
	fs.IntVar(&t.BatchBytes, "batch-bytes", d.BatchBytes, "`size` limit for batching requests into one log entry, 4KiB to 4MiB")
	fs.Uint64Var(&t.SnapshotBytes, "snapshot-bytes", d.SnapshotBytes, "`size` of new log data that triggers a snapshot, at least 1MiB")
	fs.Uint64Var(&t.SnapshotEntries, "snapshot-entries", d.SnapshotEntries, "`number` of new log entries that triggers a snapshot, at least 16")
	fs.Uint64Var(&t.TrailingEntries, "trailing-entries", d.TrailingEntries, "`number` of log entries retained after a snapshot for lagging followers; may be 0")
	fs.IntVar(&t.WatchHistoryBytes, "watch-history-bytes", d.WatchHistoryBytes, "`size` of the recent key changes kept in memory for watches, 64KiB to 1GiB")
	fs.Uint64Var(&t.ArchiveRecords, "archive-records", d.ArchiveRecords, "`number` of finished messages in memory that triggers moving them to disk, 1 to 100000")
	fs.DurationVar(&t.DiskStallTimeout, "disk-stall-timeout", d.DiskStallTimeout, "exit with code 11 if a log write or an archive access takes longer than this, 1s to 10m")
}

// parse parses args, and then fills unset flags from the environment and finally from the --config
// file.
func parse(fs *pflag.FlagSet, args, env []string) error {
	if err := cli.Parse(fs, args); errors.Is(err, pflag.ErrHelp) {
		return err
	} else if err != nil {
		return &usageError{err}
	}
	return fromEnv(fs, env)
}

func fromEnv(fs *pflag.FlagSet, env []string) error {
	if err := (&cli.Environment{Prefix: envPrefix, Variables: env}).Fill(fs); err != nil {
		return &usageError{err}
	}
	if f := fs.Lookup("config"); f != nil && f.Value.String() != "" {
		if err := fromFile(fs, f.Value.String()); err != nil {
			return &usageError{err}
		}
	}
	return nil
}

// configFlag defines --config, so that a subcommand can read its flags from a node's configuration
// file.
func configFlag(fs *pflag.FlagSet) {
	fs.String("config", "", "read unset flags from the node's configuration `file`")
}

// fromFile fills unset flags from a node's configuration file. A subcommand uses only the options
// that it shares with the node.
func fromFile(fs *pflag.FlagSet, path string) error {
	nodeFlags, both := new(nodeOptions).flags(), newFlagSet("")
	nodeFlags.VisitAll(func(f *pflag.Flag) { both.AddFlag(cmp.Or(fs.Lookup(f.Name), f)) })
	return cli.FillFile(both, path)
}

// finish completes the node's configuration from the options, except for the logger. fs must be the
// flag set that parsed the options.
func (o *nodeOptions) finish(fs *pflag.FlagSet) error {
	c := &o.config
	if o.timerSlack < 0 || o.timerSlack > maxTimerSlack {
		return usagef("%s is %v, must be 0 to %v", cli.Where(fs, "timer-slack"), o.timerSlack, maxTimerSlack)
	}
	c.Version = cli.Version()
	c.TLS.PeerNames = strings.Join(o.peerNames, ",")
	for _, a := range []struct {
		name    string
		address *string
	}{
		{"listen-client", &c.ListenClient}, {"listen-raft", &c.ListenRaft}, {"listen-http", &c.ListenHTTP},
		{"advertise-client", &c.AdvertiseClient}, {"advertise-raft", &c.AdvertiseRaft}, {"advertise-http", &c.AdvertiseHTTP},
	} {
		if *a.address == "" {
			continue
		}
		parsed, err := typed.Address(*a.address)
		if err != nil {
			return usagef("%s is %q: %w", cli.Where(fs, a.name), *a.address, err)
		}
		*a.address = parsed
	}
	if err := o.parseCluster(cli.Where(fs, "initial-cluster")); err != nil {
		return err
	}
	return o.parseSettings(cli.Where(fs, "setting"))
}

func (o *nodeOptions) parseCluster(where string) error {
	for _, s := range o.cluster {
		id, text, ok := typed.Pair(s)
		if !ok {
			return usagef("%s: %q must be id=host:port", where, s)
		}
		address, err := typed.Address(text)
		if err != nil {
			return usagef("%s: address of %s is %q: %w", where, id, text, err)
		}
		o.config.InitialCluster = append(o.config.InitialCluster, node.Peer{ID: id, RaftAddress: address})
	}
	return nil
}

func (o *nodeOptions) parseSettings(where string) error {
	settings := fsm.DefaultSettings()
	var changes []fsm.Change
	for _, s := range o.settings {
		name, text, ok := typed.Pair(s)
		if !ok {
			return usagef("%s: %q must be name=value", where, s)
		}
		setting, ok := fsm.SettingByName(typed.Name(name))
		if !ok {
			return usagef("%s: unknown setting %q%s", where, name, cli.Suggest(name, settingNames()...))
		}
		value, err := typed.Setting(fsm.SettingInfos()[setting].Unit, text)
		if err != nil {
			return usagef("%s: %s is %q, %w", where, name, text, err)
		}
		changes = append(changes, fsm.Change{Setting: setting, Value: value})
	}
	settings, err := settings.With(changes...)
	if err != nil {
		return usagef("%s: %w", where, err)
	}
	o.config.Settings = settings
	for i, c := range changes { // the last value of a repeated setting counts
		if !slices.ContainsFunc(changes[i+1:], func(later fsm.Change) bool { return later.Setting == c.Setting }) {
			o.changes = append(o.changes, c)
		}
	}
	return nil
}

func settingNames() (names []string) {
	for _, s := range fsm.SettingInfos() {
		names = append(names, s.Name)
	}
	return names
}

// logger creates the logger for --log-level and --log-format.
func (o *nodeOptions) logger(w io.Writer) (*slog.Logger, error) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(o.logLevel)); err != nil {
		return nil, usagef("--log-level: %w", err)
	}
	options := &slog.HandlerOptions{Level: level}
	if o.logFormat == "json" {
		return slog.New(slog.NewJSONHandler(w, options)), nil
	}
	return slog.New(slog.NewTextHandler(w, options)), nil
}

// badSubcommand returns the error for arguments that match none of a command's valid forms. An
// example of a form is "client NAME".
func badSubcommand(command, word string, forms ...string) error {
	var names []string
	for _, form := range forms {
		names = append(names, strings.Fields(form)[0])
	}
	problem := fmt.Sprintf("unknown subcommand %q%s", word, cli.Suggest(word, names...))
	if word == "" {
		problem = "missing subcommand"
	} else if slices.Contains(names, word) {
		problem = "wrong number of arguments for " + word
	}
	return usagef("%s\nUsage: kvnode %s %s", problem, command, strings.Join(forms, " | "))
}
