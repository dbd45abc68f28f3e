// Package node configures, starts and shuts down one node. It wires together the data directory
// (package datadir), the peers (package cluster), the replica and the servers.
package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/internal/backup/mountpoint"
	"github.com/kvonce/kvonce/internal/backup/shipping"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/audit"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/server/protection"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/internal/sys/faultpoint"
	"github.com/kvonce/kvonce/internal/sys/nonblock"
	"github.com/kvonce/kvonce/internal/wire/secure"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Node is one node of a cluster. Create it with New.
type Node struct {
	config         Config
	log            *slog.Logger
	audit          *audit.Log
	service        *service.Service
	replica        atomic.Pointer[replica.Replica]
	keepLeadership atomic.Bool // skip the leadership transfer at shutdown
	fatal          chan error
	conflict       atomic.Pointer[string]      // description of the split-cluster alarm, if any
	dial           func(address string) string // maps an advertised address to the address to dial
	keys           *secure.Keys
	protection     *protection.Keeper
	backupIO       nonblock.Monitor  // accesses to the backup directory
	backupVolume   mountpoint.Guard  // of the backup directory
	shipper        *shipping.Shipper // nil without a continuous backup
	// continuousBackup returns the shipper's status without blocking. It is nil without a shipper.
	continuousBackup func() shipping.Status
	backupWatch      backupWatch

	certificateWarnings atomic.Pointer[[]health.Warning]
	founding            foundingGuard
	placement           atomic.Pointer[kvoncev1.Sizing]
}

// New validates the configuration, loads the certificate and prepares the audit log.
func New(c Config) (*Node, error) {
	if err := c.validate(); err != nil {
		return nil, &FatalError{ExitUsage, err}
	}
	if isLoopback(c.AdvertiseClient) && !isLoopback(c.AdvertiseRaft) {
		c.Logger.Warn("other hosts cannot send or forward requests to a loopback address; set --listen-client or --advertise-client",
			"node", c.ID, "address", c.AdvertiseClient)
	}
	dial, err := faultpoint.DialMap()
	if err != nil {
		return nil, &FatalError{ExitUsage, err}
	}
	n := &Node{config: c, log: c.Logger.With("node", c.ID), fatal: make(chan error, 1)}
	n.backupVolume.Dir, n.backupVolume.Record = c.Backups.Dir, filepath.Join(c.DataDir, backupDirVolumeFile)
	hosts := new(nonblock.Hosts)
	n.dial = func(address string) string { return hosts.Dialable(dial(address)) }
	if n.audit, err = audit.New(c.ID, c.Audit, n.log); err != nil {
		return nil, &FatalError{ExitUsage, err}
	}
	if err = n.prepareShipper(); err != nil {
		return nil, &FatalError{ExitUsage, err}
	}
	n.protection = protection.NewKeeper(datadir.ProtectionPath(c.DataDir))
	// Load the policy now, because HTTP requests may arrive before Run is called. Run loads the
	// policy again and reports any error.
	_ = n.protection.Load()
	n.service = service.New(service.Identity{
		ID: c.ID, ClusterName: c.ClusterName, Version: c.Version, Networked: c.networked(), Exposed: n.exposed,
		Protection: n.protection, KeepsTLS: c.RequireTLS, BackupEvery: c.Backups.interval(),
		ConflictingCluster: n.conflictingCluster, Memory: memoryUsage, Disk: n.diskSpace, Inodes: n.inodes,
		OutputWarnings: n.outputWarnings, DroppedLogLines: n.droppedLogLines, ContinuousBackup: n.backupStatus,
		BackupAgreement: n.backupWatch.comparison, Placement: n.lastPlacement,
		Handshakes:        func() (int, uint64) { return n.keys.Handshakes() },
		CertificateExpiry: func() time.Time { return n.keys.End() }, Tracer: c.Tracer}, n.audit)
	if n.keys, err = secure.Load(c.TLS, n.requiresTLS, n.log); err != nil {
		return nil, &FatalError{ExitUsage, err}
	}
	if err = n.keys.At(c.AdvertiseRaft); err != nil {
		return nil, &FatalError{ExitUsage, fmt.Errorf("peers cannot verify this node at %s (--advertise-raft): %w", c.AdvertiseRaft, err)}
	}
	return n, nil
}

// ServeHTTP serves the HTTP port within its connection limit, with TLS if configured.
func (n *Node) ServeHTTP(s *http.Server, l net.Listener) error {
	return n.keys.ServeHTTP(s, n.service.Budgets().HTTPConnections.Listen(l, MaxConnections()))
}

// MaxConnections returns how many connections the HTTP port accepts.
func MaxConnections() int { return maxConnections(openFiles()) }

// Service returns the request handler. It can be used before Run.
func (n *Node) Service() *service.Service { return n.service }

// KeepLeadership disables the leadership transfer at shutdown. Use it when the whole cluster is
// stopping.
func (n *Node) KeepLeadership() { n.keepLeadership.Store(true) }

// Campaign calls Replica.Campaign. The node must have started.
func (n *Node) Campaign(ctx context.Context) { n.replica.Load().Campaign(ctx) }

// Run runs the node until ctx is cancelled, then stops it gracefully within 10 s. It returns
// immediately on a fatal error, such as a stalled or failed disk; see ExitCode.
func (n *Node) Run(ctx context.Context) (err error) {
	defer func() { err = restartAfterDiskError(err) }()
	dir, err := datadir.Open(n.config.DataDir, n.config.ID, n.config.ClusterName)
	if err != nil {
		return err
	}
	if err := errors.Join(dir.CheckSuperseded(), dir.CheckExclusions(), n.loadProtection()); err != nil {
		return errors.Join(err, dir.Close())
	}
	active, stop := context.WithCancel(ctx)
	defer stop()
	r := &running{Node: n, dir: dir}
	if err := r.listen(stop); err != nil {
		return errors.Join(err, dir.Close())
	}
	if n.config.Opened != nil {
		n.config.Opened()
	}
	err = r.run(active)
	n.awaitStoredExclusion(ctx, r.peers.Retired())
	return errors.Join(cmp.Or(r.peers.Retired(), err), dir.Close())
}

// reportFatal sends a fatal error to Run, so that the process exits. Only the first error is kept.
func (n *Node) reportFatal(err error) {
	select {
	case n.fatal <- err:
	default:
	}
}

// guardFailed handles a fatal error from a storage or safety check. An error without its own exit
// code gets ExitRestart, because a stalled or failing disk may recover after a restart.
func (n *Node) guardFailed(err error) {
	n.log.Error("fatal error; the node is exiting", "error", err)
	err = datadir.ExplainCorruption(err)
	if ExitCode(err) == ExitOther {
		err = &FatalError{ExitRestart, err}
	}
	n.reportFatal(err)
}

// conflictingCluster returns a description of the split-cluster alarm, or "" if the alarm is not
// raised.
func (n *Node) conflictingCluster() string {
	if text := n.conflict.Load(); text != nil {
		return *text
	}
	return ""
}

// nextTick waits for a tick. It returns false if ctx is cancelled first.
func nextTick(ctx context.Context, tick <-chan time.Time) bool {
	select {
	case <-tick:
		return true
	case <-ctx.Done():
		return false
	}
}
