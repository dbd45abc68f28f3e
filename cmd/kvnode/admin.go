package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/pflag"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/server/localadmin"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// adminOptions holds the flags of kvnode admin.
type adminOptions struct {
	dataDir, output string
	timeout         time.Duration
}

func (o *adminOptions) flags() *pflag.FlagSet {
	fs := newFlagSet("kvnode admin")
	fs.StringVar(&o.dataDir, "data-dir", "./kvonce-data/n1", "data `directory` of the running node")
	fs.StringVarP(&o.output, "output", "o", "plain", "output `format`: plain or json")
	fs.DurationVar(&o.timeout, "timeout", time.Minute, "how long to wait for the node")
	cli.Enum(fs, "output", "plain", "json")
	configFlag(fs)
	return fs
}

// adminClient is a client for the services on the admin socket.
type adminClient struct {
	kvoncev1.AdminClient
	health healthpb.HealthClient
}

// adminCalls maps each admin subcommand to its implementation, which returns the output fields in
// the order in which they are printed.
var adminCalls = map[string]func(context.Context, adminClient) ([]field, error){
	"ready": adminReady, "state": adminState, "snapshot": adminSnapshot, "clear-alarm": adminClearAlarm, "token": adminToken,
	"backup-base": adminBackupBase, "backup-resume": adminBackupResume, "backup-off": adminBackupOff,
}

// field is one name-value pair of a command's output.
type field struct {
	name  string
	value any
}

// runAdmin runs an admin subcommand against the node that is using the data directory.
func (m *Main) runAdmin(ctx context.Context, args []string) error {
	var o adminOptions
	fs := o.flags()
	if err := parse(fs, args, m.Env); errors.Is(err, pflag.ErrHelp) {
		return m.help([]string{"admin"})
	} else if err != nil {
		return err
	}
	profile := fs.Arg(0) == "profile" && fs.NArg() == 2
	if !profile && (fs.NArg() != 1 || adminCalls[fs.Arg(0)] == nil) {
		return badSubcommand("admin", fs.Arg(0), append(slices.Sorted(maps.Keys(adminCalls)), "profile NAME")...)
	}
	if o.timeout <= 0 {
		return usagef("--timeout is %v, must be positive", o.timeout)
	}
	if profile {
		return m.adminProfile(ctx, &o, fs.Arg(1))
	}
	fields, err := o.callNode(ctx, adminCalls[fs.Arg(0)])
	if err != nil {
		return err
	}
	if fs.Arg(0) == "snapshot" && fields[0].value == uint64(0) {
		m.eprintf("No snapshot was written: the node has no data yet.\n")
	}
	if fs.Arg(0) == "token" && o.output == "plain" { // print only the token, so that scripts can capture it
		m.out.Printf("%s\n", fields[1].value)
		return nil
	}
	return m.printFields(fields, o.output)
}

func (o *adminOptions) callNode(ctx context.Context, call func(context.Context, adminClient) ([]field, error)) (fields []field, err error) {
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	conn, err := localadmin.Dial(o.dataDir)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	fields, err = call(ctx, adminClient{kvoncev1.NewAdminClient(conn), healthpb.NewHealthClient(conn)})
	if status.Code(err) == codes.Unavailable && conn.GetState() != connectivity.Ready { // a node returns this code too
		err = fmt.Errorf("cannot reach a node in data directory %s; check --data-dir and that the node is running (%s)",
			o.dataDir, status.Convert(err).Message())
	} else if err != nil {
		err = fmt.Errorf("node in %s: %s", o.dataDir, status.Convert(err).Message())
	}
	return fields, err
}

func adminReady(ctx context.Context, c adminClient) ([]field, error) {
	_, err := c.health.Check(ctx, &healthpb.HealthCheckRequest{})
	return []field{{"ready", err == nil}}, err
}

func adminState(ctx context.Context, c adminClient) ([]field, error) {
	s, err := c.State(ctx, &kvoncev1.StateRequest{})
	return []field{
		{"node", s.GetNodeId()}, {"leader", s.GetLeader()}, {"term", s.GetTerm()},
		{"commit_index", s.GetCommitIndex()}, {"applied_index", s.GetAppliedIndex()},
		{"digest", fmt.Sprintf("%016x", s.GetDigest())}, {"digest_alarm", s.GetDigestAlarm()},
		{"first_log_index", s.GetFirstLogIndex()}, {"last_log_index", s.GetLastLogIndex()},
		{"snapshot_index", s.GetSnapshotIndex()}, {"restores", s.GetRestores()},
		{"revision", s.GetRevision()}, {"clients", s.GetClients()}, {"tombstones", s.GetTombstones()}, {"answers", s.GetAnswers()},
		{"wall_ms", s.GetWallMs()},
	}, err
}

func adminSnapshot(ctx context.Context, c adminClient) ([]field, error) {
	s, err := c.Snapshot(ctx, &kvoncev1.SnapshotRequest{})
	return []field{{"snapshot_index", s.GetSnapshotIndex()}}, err
}

func adminClearAlarm(ctx context.Context, c adminClient) ([]field, error) {
	s, err := c.ClearAlarm(ctx, &kvoncev1.ClearAlarmRequest{})
	return []field{{"alarm_stood", s.GetStood()}}, err
}

func adminBackupBase(ctx context.Context, c adminClient) ([]field, error) {
	s, err := c.TakeBase(ctx, &kvoncev1.TakeBaseRequest{})
	return []field{{"base_index", s.GetBaseIndex()}}, explainTimeout(err)
}

func adminBackupResume(ctx context.Context, c adminClient) ([]field, error) {
	s, err := c.ResumeBackup(ctx, &kvoncev1.ResumeBackupRequest{})
	return []field{{"set_aside", s.GetSetAside()}, {"directory", s.GetDirectory()}, {"base_index", s.GetBaseIndex()}},
		explainTimeout(err)
}

func explainTimeout(err error) error {
	if status.Code(err) == codes.DeadlineExceeded {
		return errors.New("not finished within --timeout; work that has started continues, so check 'kvclient status'")
	}
	return err
}

func adminBackupOff(ctx context.Context, c adminClient) ([]field, error) {
	_, err := c.TurnOffBackup(ctx, &kvoncev1.TurnOffBackupRequest{})
	return []field{{"backup_expected", false}}, err
}

// adminToken creates a new administrator token without requiring an existing one.
func adminToken(ctx context.Context, c adminClient) ([]field, error) {
	const user = kvoncev1.RootUser
	token, hash := client.NewToken()
	_, err := c.AddAdministrator(ctx, &kvoncev1.AddAdministratorRequest{User: user, TokenHash: hash})
	return []field{{"user", user}, {"token", token}}, err
}

// printFields prints the fields one per line, or as a JSON object.
func (m *Main) printFields(fields []field, output string) error {
	if output == "plain" {
		for _, f := range fields {
			m.out.Printf("%-16s %v\n", f.name, f.value)
		}
		return nil
	}
	m.out.Printf("{")
	for i, f := range fields {
		value, err := json.Marshal(f.value)
		if err != nil {
			return err
		}
		if i > 0 {
			m.out.Printf(",")
		}
		m.out.Printf("%s:%s", strconv.Quote(f.name), value)
	}
	m.out.Printf("}\n")
	return nil
}
