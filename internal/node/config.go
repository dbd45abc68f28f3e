package node

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.opentelemetry.io/otel/trace"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/audit"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/secure"
)

// Peer is a node of the initial cluster.
type Peer struct {
	ID string `json:"id"`
	// RaftAddress is host:port of its raft port.
	RaftAddress string `json:"raft_address"`
}

// Config says how a node runs.
type Config struct {
	// ID names the node within the cluster.
	ID string
	// DataDir is the folder that holds everything the node must not lose.
	DataDir string
	// ClusterName must be the same on all nodes of a cluster.
	ClusterName string
	// ListenClient, ListenRaft and ListenHTTP are host:port of the three services.
	ListenClient, ListenRaft, ListenHTTP string
	// AdvertiseClient, AdvertiseRaft and AdvertiseHTTP are what others dial; the listen addresses when empty.
	AdvertiseClient, AdvertiseRaft, AdvertiseHTTP string
	// Opened is called when the node has its data folder and its ports; nil for nothing.
	Opened func()
	// InitialCluster lists all nodes with which an empty data folder bootstraps, this one included.
	InitialCluster []Peer
	// Join starts an empty data folder as a node that waits to be added to a running cluster; it bootstraps nothing.
	Join bool
	// LogStore is LogInWAL or LogInBolt; a log that is in the other store moves when the node starts. When it is empty, a new data folder has its log
	// in the first, and others leave it where it is.
	LogStore string
	// TLS names the files that encrypt all ports of this node; without them they are in plain text.
	TLS secure.Files
	// RequireTLS refuses plain text whatever the cluster says, and has the cluster refuse it when this node leads. It needs TLS.
	RequireTLS bool
	// Settings are the values of the replicated settings that a new cluster gets.
	Settings fsm.Settings
	// Backups are those that this node makes by itself.
	Backups Backups
	// Audit says where this node records who did what.
	Audit audit.Options

	Tuning replica.Tuning
	Logger *slog.Logger
	// Tracer makes spans of requests that are traced by their callers, and of the log entries that they go into; nil for none.
	Tracer trace.Tracer
	// Version is told to clients and peers.
	Version string
}

// Validate fills what is empty and says what is invalid: the error names the flag.
func (c *Config) Validate() error {
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if err := c.validateFolder(); err != nil {
		return err
	}
	if c.TLS != (secure.Files{}) && (c.TLS.Certificate == "" || c.TLS.Key == "" || c.TLS.Authority == "") {
		return errors.New("--tls-cert, --tls-key and --tls-ca belong together: give all three, or none and no --tls-peer-* flag")
	}
	if c.RequireTLS && c.TLS == (secure.Files{}) {
		return errors.New("--require-tls needs --tls-cert, --tls-key and --tls-ca; see 'kvnode certs'")
	}
	if err := c.Backups.validate(); err != nil {
		return err
	}
	if c.ClusterName == "" || len(c.ClusterName) > 128 {
		return fmt.Errorf("--cluster-name is %q, must be 1 to 128 bytes", c.ClusterName)
	}
	for _, a := range []struct {
		name      string
		listen    string
		advertise *string
	}{
		{"client", c.ListenClient, &c.AdvertiseClient},
		{"raft", c.ListenRaft, &c.AdvertiseRaft},
		{"http", c.ListenHTTP, &c.AdvertiseHTTP},
	} {
		if err := checkAddresses(a.name, a.listen, a.advertise); err != nil {
			return err
		}
	}
	if err := c.validateCluster(); err != nil {
		return err
	}
	if err := c.Tuning.Validate(); err != nil {
		return err
	}
	if _, err := c.Settings.With(); err != nil {
		return fmt.Errorf("--setting: %w", err)
	}
	return c.validateLevel()
}

// validateLevel refuses what older versions among the first nodes couldn't read.
func (c *Config) validateLevel() error {
	if c.Settings[fsm.RequireTLS] != 0 {
		return errors.New("--setting require_tls: write --require-tls")
	}
	for i, s := range fsm.SettingInfos() {
		set := fsm.Command{Changes: []fsm.Change{{Setting: fsm.Setting(i)}}}
		if value := c.Settings[i]; value != s.Default && set.Level() > 1 {
			return fmt.Errorf("--setting %s: set it when the cluster runs, with kvclient settings set %s=%d", s.Name, s.Name, value)
		}
	}
	return nil
}

// validateFolder checks whose data folder it is, and what it is like.
func (c *Config) validateFolder() error {
	if c.ID == "" {
		return errors.New("--id is missing; 'kvnode local' starts a whole cluster on this machine")
	}
	if len(c.ID) > 64 || strings.ContainsAny(c.ID, "=, /\\") {
		return fmt.Errorf("--id is %q, must be 1 to 64 characters without space, comma, slash or equals sign", c.ID)
	}
	if c.DataDir == "" {
		return errors.New("--data-dir is empty")
	}
	if !slices.Contains([]string{"", LogInWAL, LogInBolt}, c.LogStore) {
		return fmt.Errorf("--log-store is %q, must be %s or %s", c.LogStore, LogInWAL, LogInBolt)
	}
	return nil
}

// hasData tells whether the node was in a cluster before. While a recovery puts its data into their place, they stand in another folder.
func (c *Config) hasData() bool {
	return slices.ContainsFunc([]string{raftFolder, filepath.Join(recoveredFolder, raftFolder)}, func(name string) bool {
		_, err := os.Stat(filepath.Join(c.DataDir, name))
		return err == nil
	})
}

func checkAddresses(name, listen string, advertise *string) error {
	if strings.Contains(listen, "://") || strings.Contains(*advertise, "://") {
		return fmt.Errorf("--listen-%s and --advertise-%s take host:port, without a scheme", name, name)
	}
	host, port, err := net.SplitHostPort(listen)
	if err != nil {
		return fmt.Errorf("--listen-%s is %q: %w", name, listen, err)
	}
	if *advertise == "" {
		if isWildcard(host) {
			return fmt.Errorf("--listen-%s is %q, which others can't dial: give --advertise-%s", name, listen, name)
		}
		*advertise = net.JoinHostPort(host, port)
	}
	if host, _, err = net.SplitHostPort(*advertise); err != nil {
		return fmt.Errorf("--advertise-%s is %q: %w", name, *advertise, err)
	}
	if isWildcard(host) {
		return fmt.Errorf("--advertise-%s is %q, which others can't dial", name, *advertise)
	}
	return nil
}

// isLoopback tells whether an address leads to the machine of whoever dials it.
func isLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address) // it was checked
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

// isWildcard tells whether a host stands for all addresses of a machine.
func isWildcard(host string) bool {
	ip := net.ParseIP(host)
	return host == "" || ip != nil && ip.IsUnspecified()
}

func (c *Config) validateCluster() error {
	slices.SortFunc(c.InitialCluster, func(a, b Peer) int { return cmp.Compare(a.ID, b.ID) })
	found, at := false, map[string]string{}
	for i, p := range c.InitialCluster {
		if i > 0 && c.InitialCluster[i-1].ID == p.ID {
			return fmt.Errorf("--initial-cluster names %s twice", p.ID)
		}
		if _, _, err := net.SplitHostPort(p.RaftAddress); err != nil || strings.Contains(p.RaftAddress, "://") {
			return fmt.Errorf("--initial-cluster: address of %s is %q, must be host:port", p.ID, p.RaftAddress)
		}
		if other := at[p.RaftAddress]; other != "" && !c.Join && !c.hasData() {
			return fmt.Errorf("--initial-cluster says that %s and %s are both at %s", other, p.ID, p.RaftAddress)
		}
		at[p.RaftAddress] = p.ID
		if p.ID == c.ID {
			found = true
			if p.RaftAddress != c.AdvertiseRaft && !c.hasData() { // later the list may be as old as it likes
				return fmt.Errorf("--initial-cluster says %s is at %s, but it advertises %s: give --listen-raft or --advertise-raft", p.ID, p.RaftAddress, c.AdvertiseRaft)
			}
		}
	}
	switch {
	case found, c.Join, len(c.InitialCluster) == 0 && c.hasData():
		return nil
	case len(c.InitialCluster) == 0:
		return errors.New("--initial-cluster is missing; a node for a cluster that runs already has --join instead")
	}
	return fmt.Errorf("--initial-cluster doesn't name this node (%s)", c.ID)
}
