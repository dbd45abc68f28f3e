package main

import (
	"cmp"
	"errors"
	"io"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/node"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/typed"
)

// envPrefix begins the environment variable of each flag.
const envPrefix = "KVNODE_"

// nodeOptions are the flags of one node.
type nodeOptions struct {
	config     node.Config
	cluster    []string // id=raft address
	settings   []string // name=value
	peerNames  []string
	logLevel   string
	logFormat  string
	otlp       string
	stopTraces func() // nil without
	parentPipe bool
	file       string
}

// identityFlags say which node this is. A local cluster decides them itself.
var identityFlags = []string{
	"id", "data-dir", "listen-client", "listen-raft", "listen-http", "advertise-client", "advertise-raft", "advertise-http",
	"initial-cluster", "join", "parent-pipe", "config",
}

func newFlagSet(name string) *pflag.FlagSet {
	fs := cli.NewFlagSet(name)
	fs.SortFlags = false
	return fs
}

// flags makes the flag set that fills the options.
func (o *nodeOptions) flags() *pflag.FlagSet {
	fs := newFlagSet("kvnode")
	c := &o.config
	fs.StringVar(&o.file, "config", "", "`file` in YAML with any of these flags by their names; see 'kvnode help config'")
	fs.StringVar(&c.ID, "id", "", "`name` of the node within the cluster, such as n1; never given to another data folder")
	fs.StringVar(&c.DataDir, "data-dir", "./kvonce-node", "`folder` that holds everything the node must not lose")
	fs.StringVar(&c.ClusterName, "cluster-name", "kvonce", "`name` that is the same on all nodes of the cluster")
	fs.BoolVar(&o.config.Join, "join", false, "start an empty data folder as a node that waits to be added to a running cluster (kvclient member add)")
	fs.StringSliceVar(&o.cluster, "initial-cluster", nil, "`list` of id=host:port, separated by commas: the raft addresses of all nodes, this one included, with which an empty data folder starts a new cluster")
	fs.StringSliceVar(&o.settings, "setting", nil, "`setting` as name=number, in its unit; only a new cluster takes it. May be repeated")
	fs.StringVar(&c.LogStore, "log-store", "", "`store` of the log: wal, or boltdb, which older versions know and which is slower. The log moves there at the start; when empty, it stays, and is in wal in a new data folder")
	fs.StringVar(&c.ListenClient, "listen-client", "127.0.0.1:4101", "`address` for clients (gRPC), host:port")
	fs.StringVar(&c.ListenRaft, "listen-raft", "127.0.0.1:4201", "`address` for the other nodes, host:port")
	fs.StringVar(&c.ListenHTTP, "listen-http", "127.0.0.1:4301", "`address` for HTTP: keys, the inbox, health and metrics, host:port")
	fs.StringVar(&c.AdvertiseClient, "advertise-client", "", "`address` that clients dial; --listen-client when empty")
	fs.StringVar(&c.AdvertiseRaft, "advertise-raft", "", "`address` that the other nodes dial; --listen-raft when empty")
	fs.StringVar(&c.AdvertiseHTTP, "advertise-http", "", "`address` of the HTTP port for others; --listen-http when empty")
	fs.StringVar(&o.logLevel, "log-level", "info", "`level` of the log: debug, info, warn or error")
	fs.StringVar(&o.logFormat, "log-format", "text", "`format` of the log: text or json")
	fs.StringVar(&c.TLS.Certificate, "tls-cert", "", "`file` with the certificate of this node, in PEM; see 'kvnode certs'")
	fs.StringVar(&c.TLS.Key, "tls-key", "", "`file` with its key")
	fs.StringVar(&c.TLS.Authority, "tls-ca", "", "`file` with the authority that signs the certificates of nodes and callers")
	fs.StringVar(&c.TLS.PeerAuthority, "tls-peer-ca", "", "`file` with a CA that issues only node certificates; peers must chain to it as well as to --tls-ca")
	fs.StringSliceVar(&o.peerNames, "tls-peer-names", nil, "comma-separated `list`; a peer's certificate must have one of these as its common name or an alternative name")
	fs.BoolVar(&c.RequireTLS, "require-tls", false, "refuse plain text from the start, and as the leader keep the setting require_tls at 1: give the flag to all nodes")
	fs.StringVar(&c.Backups.Dir, "backup-dir", "", "`folder` for regular backups, which the leader makes: give the flag to all nodes. They may share the folder")
	fs.DurationVar(&c.Backups.Every, "backup-every", time.Hour, "time between two regular backups, at least 1s")
	fs.IntVar(&c.Backups.Keep, "backup-keep", 24, "`number` of regular backups that stay, at least 1")
	fs.StringVar(&c.Audit.File, "audit-log", "", "`file` to which this node appends who did what, one JSON object a line; - for the standard output")
	fs.BoolVar(&c.Audit.Writes, "audit-writes", false, "have the audit log tell of every write too")
	fs.StringVar(&o.otlp, "otlp-endpoint", "", "`URL` of an OpenTelemetry collector (gRPC), such as http://127.0.0.1:4317, which gets spans of the requests that their callers trace")
	tuningFlags(fs, &c.Tuning)
	fs.BoolVar(&o.parentPipe, "parent-pipe", false, "stop at the line \"stop\", or the end, of the standard input")
	// pflag fails here only for a flag that doesn't exist.
	_ = fs.MarkHidden("parent-pipe")
	return fs
}

// tuningFlags have the ranges that replica.Tuning documents and Validate checks.
func tuningFlags(fs *pflag.FlagSet, t *replica.Tuning) {
	d := replica.DefaultTuning()
	fs.DurationVar(&t.HeartbeatTimeout, "heartbeat-timeout", d.HeartbeatTimeout, "how long a follower waits for the leader before an election, 200ms to 10s")
	fs.DurationVar(&t.ElectionTimeout, "election-timeout", d.ElectionTimeout, "how long a candidate waits for votes, --heartbeat-timeout to 10s")
	fs.DurationVar(&t.LeaderLeaseTimeout, "leader-lease-timeout", d.LeaderLeaseTimeout, "how long a leader goes on without a majority, 100ms to --heartbeat-timeout")
	fs.IntVar(&t.BatchRequests, "batch-requests", d.BatchRequests, "`requests` in one log entry, 1 to 16384")
	fs.IntVar(&t.BatchBytes, "batch-bytes", d.BatchBytes, "`bytes` in one log entry, 4096 to 4194304")
	fs.Uint64Var(&t.SnapshotBytes, "snapshot-bytes", d.SnapshotBytes, "`bytes` of log between two snapshots, at least 1048576")
	fs.Uint64Var(&t.SnapshotEntries, "snapshot-entries", d.SnapshotEntries, "log `entries` between two snapshots, at least 16")
	fs.Uint64Var(&t.TrailingEntries, "trailing-entries", d.TrailingEntries, "log `entries` kept behind a snapshot for nodes that lag, may be 0")
	fs.DurationVar(&t.DiskStallTimeout, "disk-stall-timeout", d.DiskStallTimeout, "how long one write to the log may take before the process ends (exit code 11), 1s to 10m")
}

// parse parses arguments, then takes the flags that weren't given from the environment, and then from the file that --config names.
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

// configFlag lets another command take its flags from the file of a node.
func configFlag(fs *pflag.FlagSet) {
	fs.String("config", "", "`file` of the node, for the flags that aren't given")
}

// fromFile fills in what the file of a node says. Other commands take those of its flags that they have too.
func fromFile(fs *pflag.FlagSet, path string) error {
	ofNode, both := new(nodeOptions).flags(), newFlagSet("")
	ofNode.VisitAll(func(f *pflag.Flag) { both.AddFlag(cmp.Or(fs.Lookup(f.Name), f)) })
	return cli.FillFile(both, path)
}

// finish makes the configuration of the node out of the options, but for the logger. The flag set is the one that filled them.
func (o *nodeOptions) finish(fs *pflag.FlagSet) error {
	c := &o.config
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
		read, err := typed.Address(*a.address)
		if err != nil {
			return usagef("%s is %q: %w", cli.Where(fs, a.name), *a.address, err)
		}
		*a.address = read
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
			return usagef("%s: %q must be name=number", where, s)
		}
		setting, ok := fsm.SettingByName(name)
		if !ok {
			return usagef("%s: there is no setting %q", where, name)
		}
		value, err := typed.Uint(text)
		if err != nil {
			return usagef("%s: %q must be %s=number, in %s", where, s, name, fsm.SettingInfos()[setting].Unit)
		}
		changes = append(changes, fsm.Change{Setting: setting, Value: value})
	}
	settings, err := settings.With(changes...)
	if err != nil {
		return usagef("%s: %w", where, err)
	}
	o.config.Settings = settings
	return nil
}

// logger makes the logger that the options ask for.
func (o *nodeOptions) logger(w io.Writer) (*slog.Logger, error) {
	var level slog.Level
	if !slices.Contains([]string{"debug", "info", "warn", "error"}, o.logLevel) {
		return nil, usagef("--log-level is %q, must be debug, info, warn or error", o.logLevel)
	}
	if err := level.UnmarshalText([]byte(o.logLevel)); err != nil {
		return nil, usagef("--log-level: %w", err)
	}
	options := &slog.HandlerOptions{Level: level}
	switch o.logFormat {
	case "text":
		return slog.New(slog.NewTextHandler(w, options)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(w, options)), nil
	}
	return nil, usagef("--log-format is %q, must be text or json", o.logFormat)
}
